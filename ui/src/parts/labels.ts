// Labels as display names, as selectors, and as identities for colours.

export type Labels = Record<string, string>

/** A text in quotes as PromQL reads it. */
export function quote(text: string): string {
  return JSON.stringify(text)
}

/** The text in quotes. As in Alertmanager, an unknown escape such as `\.` keeps its backslash. */
export function unquote(quoted: string): string {
  return JSON.parse(quoted.replace(/\\(u[\da-f]{4}|[^])|\n/gi, (escape, code = '') => /^([\\"nrt]|u....)$/.test(code) ? escape : quote(escape).slice(1, -1)))
}

/** The pattern of a matcher. Of Go's own syntax it knows flags at the start; it throws for the rest. */
export function patternOf(text: string): RegExp {
  const [, flags = '', rest] = /^(?:\(\?([is]+)\))?([^]*)$/.exec(text)!
  return new RegExp(`^(?:${rest})$`, flags.includes('i') ? 'si' : 's')
}

const PLAIN_NAME = /^[a-zA-Z_][a-zA-Z0-9_]*$/
const PLAIN_METRIC = /^[a-zA-Z_:][a-zA-Z0-9_:]*$/

export function matcher(name: string, value: string): string {
  return `${PLAIN_NAME.test(name) ? name : quote(name)}=${quote(value)}`
}

/** A metric as a selector: names of UTF-8 stand inside the braces. */
export function selector(metric: string, matchers: string[] = []): string {
  if (!PLAIN_METRIC.test(metric)) return `{${[quote(metric), ...matchers].join(',')}}`
  return matchers.length ? `${metric}{${matchers.join(',')}}` : metric
}

/** `name{a="b"}` without the labels that are said elsewhere. */
export function seriesName(labels: Labels, without: Labels = {}): string {
  const rest = Object.keys(labels).filter(name => name !== '__name__' && !(name in without)).sort()
  const metric = '__name__' in without ? '' : labels.__name__ ?? ''
  const inside = rest.map(name => matcher(name, labels[name])).join(', ')
  if (!metric) return rest.length ? inside : '{}'
  return inside ? `${metric}{${inside}}` : metric
}

/** Without the label by which a rule names who is told. */
export function visible({__notify__: _, ...labels}: Labels): Labels {
  return labels
}

/** The labels that all have with the same value. */
export function shared(all: Labels[]): Labels {
  if (all.length < 2) return {}
  return Object.fromEntries(Object.entries(all[0]).filter(([name, value]) => all.every(labels => labels[name] === value)))
}

/** A hash of the labels that is the same in every browser. */
export function identity(labels: Labels, query = 0): string {
  let hash = 0x811c9dc5
  const text = [String(query), ...Object.keys(labels).sort().flatMap(name => [name, labels[name]])].join('\0')
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193)
  return (hash >>> 0).toString(36)
}
