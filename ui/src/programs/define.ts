// The notation in which the boards of known programs are written.
//
// In a query, every selector has braces, where the job's matcher is put in, and `[]` stands for the range of a rate. Queries keep the label
// `instance`, so that one bad instance is not averaged away.

/** By Grafana's names; `ops` is any count per second. */
export type Unit = 'short' | 'ops' | 'percentunit' | 'percent' | 'bytes' | 'Bps' | 's' | 'ms' | 'celsius'

/** Of several, the first is used whose metrics the job has. */
export type Expression = string | string[]

export interface Chart {
  title: string
  unit: Unit
  /** By legend. */
  lines: Record<string, Expression>
  help?: string
  /** The values from which it is a warning, and critical. */
  limits?: [number, number]
  isStacked?: boolean
}

export interface Program {
  name: string
  /** A job runs the program when it has one of these metrics. */
  signs: string[]
  /** Metrics that get no generated chart, because this board stands for them. */
  owns: RegExp
  /** The most important first. */
  charts: Chart[]
  /** How many of them the first page shows; 4 unless given. */
  first?: number
}

export function chart(title: string, unit: Unit, lines: Expression | Record<string, Expression>, more: Partial<Chart> = {}): Chart {
  return {title, unit, lines: typeof lines === 'string' || Array.isArray(lines) ? {'': lines} : lines, ...more}
}

/** Limits for the used part of something that runs out. */
export const NEARLY_FULL: Partial<Chart> = {limits: [0.85, 0.95]}
/** Limits for the share of requests that fail. */
export const FAILING: Partial<Chart> = {limits: [0.01, 0.05]}
/** Limits for a count that should be 0. */
export const ANY: Partial<Chart> = {limits: [1, Infinity]}

const braced = (text: string) => /^[\w:]+$/.test(text) ? `${text}{}` : text
const grouped = (operator: string) => (inner: string, by = '') => `${operator} by (${by ? `instance, ${by}` : 'instance'}) (${braced(inner)})`

export const sum = grouped('sum')
export const max = grouped('max')
export const count = grouped('count')
export const perSecond = (counter: string) => `rate(${braced(counter)}[])`
export const rate = (counter: string, by = '') => sum(perSecond(counter), by)

/** Of a histogram or summary. */
export const mean = (metric: string, by = '') => `${rate(`${metric}_sum`, by)} / ${rate(`${metric}_count`, by)}`

/** Of a classic histogram, else of a native one. */
export function quantile(rank: number, metric: string, matchers = ''): string[] {
  return [rate(`${metric}_bucket{${matchers}}`, 'le'), rate(`${metric}{${matchers}}`)].map(buckets => `histogram_quantile(${rank}, ${buckets})`)
}

/** The share of a counter's rate that a matcher selects; 0 where no series matches yet. */
export function share(counter: string, matcher: string, by = ''): string {
  const all = rate(counter, by)
  return `(${rate(`${counter}{${matcher}}`, by)} or 0 * ${all}) / ${all}`
}

/** `one / (one + other)` of the rates of two counters. */
export const part = (one: string, other: string) => `${rate(one)} / (${rate(one)} + ${rate(other)})`

/** For exporters, whose own `up` is 1 also while their program is down. */
export function unreachable(metric: string): Chart {
  return chart('Not reachable', 'short', `1 - ${max(metric)}`, {limits: [1, 1], help: '1 while the exporter cannot reach the program.'})
}

const METRIC = /([a-zA-Z_:][\w:]*)\{(\})?/g

export const metricsIn = (expression: string): string[] => [...expression.matchAll(METRIC)].map(([, name]) => name)

/** The chart with the lines that a job has the metrics for, as queries of that job; null when none is left. */
export function forJob(chart: Chart, jobMatcher: string, names: Set<string>): Chart | null {
  const lines = Object.entries(chart.lines).flatMap(([legend, expressions]) => {
    const found = [expressions].flat().find(expression => metricsIn(expression).every(name => names.has(name)))
    const query = found?.replaceAll('[]', '[$__rate_interval]').replace(METRIC, (_, name, end) => `${name}{${jobMatcher}${end ?? ','}`)
    return query ? [[legend, query]] : []
  })
  return lines.length ? {...chart, lines: Object.fromEntries(lines)} : null
}
