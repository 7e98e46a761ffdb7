// Charts for metrics that no known program explains, from their names, types, units, help texts and labels.
//
// The order is that of the RED and USE methods: traffic, errors, duration, saturation, resources. One chart of each comes first, then the second
// of each. Metrics that do not move come last, except errors, where a flat line is good news.
import {type Labels, quote, selector} from '../parts/labels.ts'
import {type Chart, FAILING, type Unit} from './define.ts'

export interface Metric {
  /** Without `_bucket`, `_sum` and `_count`. */
  name: string
  kind: 'counter' | 'gauge' | 'histogram' | 'native histogram' | 'summary'
  help: string
  /** From its metadata. */
  unit: string
  moves: boolean
}

export interface Description {type: string, help: string, unit: string}

/** Written by the scraper or the rules, or constant by design. */
const IGNORED = /^(up$|scrape_|ALERTS)|_(info|created|version|start_time_seconds)$/
const TIMESTAMP = /_timestamp(_seconds)?$|last_.*_time(_seconds)?$/

/** The names that can be drawn, with the parts of a histogram or summary as one. */
export function metricsOf(names: string[], described: (name: string) => Description | null, moves: (name: string) => boolean): Metric[] {
  const all = new Set(names)
  const isWhole = (base: string) => all.has(`${base}_bucket`) || all.has(`${base}_sum`) && all.has(`${base}_count`)
  const metrics = new Map<string, Metric>()
  for (const full of names.filter(name => !IGNORED.test(name))) {
    const base = full.replace(/_(bucket|sum|count|max)$/, '')
    const name = isWhole(base) ? base : full
    const {type = '', help = '', unit = ''} = described(name) ?? described(full) ?? {}
    const kind = all.has(`${name}_bucket`) ? 'histogram' : type === 'histogram' && all.has(name) ? 'native histogram' : isWhole(name) ? 'summary'
      : type === 'counter' || type !== 'gauge' && /_total$/.test(name) ? 'counter' : 'gauge'
    metrics.set(name, {name, kind, help, unit, moves: moves(full) || !!metrics.get(name)?.moves})
  }
  return [...metrics.values()]
}

const ROLES = ['traffic', 'errors', 'duration', 'saturation', 'resources', 'other'] as const
type Role = typeof ROLES[number]

const isDistribution = ({kind}: Metric) => kind !== 'counter' && kind !== 'gauge'

function roleIn(text: string, metric: Metric): Role | undefined {
  if (/error|fail|drop|reject|timeout|timed out|exception|refused|denied/i.test(text)) return 'errors'
  if (isDistribution(metric)) return ['s', 'ms'].includes(unitOf(metric)) || /duration|latency/i.test(text) ? 'duration' : undefined
  if (unitOf(metric) === 'bytes') return 'resources'
  if (metric.kind === 'counter') return /request|quer(y|ies)|message|event|call|job|task|order|transaction|operation|processed|handled/i.test(text) ? 'traffic' : undefined
  return /queue|pending|in.?flight|in.?progress|wait|backlog|lag|active|connections|usage|utili[sz]ation|ratio|percent/i.test(text) ? 'saturation' : undefined
}

const roleOf = (metric: Metric): Role => roleIn(metric.name, metric) ?? roleIn(metric.help, metric) ?? 'other'

/** The most telling first. */
export function ranked(metrics: Metric[]): Metric[] {
  const taken = new Map<string, number>()
  const places = metrics.toSorted((one, other) => Number(other.moves) - Number(one.moves) || requestsFirst(one, other) || one.name.length - other.name.length).map(metric => {
    const role = roleOf(metric)
    const turn = taken.get(role) ?? 0
    taken.set(role, turn + 1)
    const isDull = !metric.moves && (role !== 'errors' || turn > 0) || TIMESTAMP.test(metric.name)
    return {metric, place: (isDull ? metrics.length + turn : turn) * ROLES.length + ROLES.indexOf(role)}
  })
  return places.sort((one, other) => one.place - other.place).map(({metric}) => metric)
}

const requestsFirst = (one: Metric, other: Metric) => Number(/request/.test(other.name)) - Number(/request/.test(one.name))

const UNITS: [RegExp, Unit][] = [
  [/^(milliseconds|ms|millis)$/, 'ms'], [/^(seconds|s)$/, 's'], [/^(bytes|By)$/, 'bytes'], [/^ratio$/, 'percentunit'], [/^(percent|percentage|%)$/, 'percent'],
  [/^(celsius|Cel)$/, 'celsius'],
]

/** From the metadata, else the end of the name, else "in bytes" and the like in the help text. */
function unitOf({name, unit, help}: Metric): Unit {
  const words = [unit, name.replace(/_total$/, '').split(/[_.:]/).at(-1)!, /\bin (bytes|seconds|milliseconds|percent)\b/i.exec(help)?.[1].toLowerCase() ?? '']
  return words.map(word => UNITS.find(([pattern]) => pattern.test(word))?.[1]).find(found => found) ?? 'short'
}

const ACRONYMS = /\b(https?|grpc|rpc|api|cpu|db|sql|dns|tcp|udp|tls|gc|io|id|url)\b/g

/** `shop_http_requests_total` as "HTTP requests". */
function titleOf(name: string, prefix: string): string {
  const bare = name.replace(/_total$/, '').replace(/_(seconds|milliseconds|bytes|ratio|percent)$/, '')
  const words = (bare.startsWith(prefix) && bare.length > prefix.length ? bare.slice(prefix.length) : bare).replace(/[_.:]+/g, ' ').trim()
  return words.replace(ACRONYMS, word => word.toUpperCase()).replace(/^./, letter => letter.toUpperCase())
}

/** The first word, if all metrics have it. */
export function prefixOf(metrics: Metric[]): string {
  const prefix = /^[^_.]+[_.]/.exec(metrics[0]?.name ?? '')?.[0] ?? ''
  return metrics.length > 1 && metrics.every(({name}) => name.startsWith(prefix)) ? prefix : ''
}

/** More lines cannot be told apart in a small chart. */
const LINES_MAX = 12
const OUTCOME = /(^|[_.])(code|status|result|outcome|state|level|reason|type)$/
const plain = (label: string) => /^[a-zA-Z_]\w*$/.test(label) ? label : quote(label)

/** The labels in which the series differ, with their values: outcomes first, then those with the fewest values. */
function varying(series: Labels[]): [string, string[]][] {
  const names = new Set(series.flatMap(labels => Object.keys(labels)).filter(name => !['__name__', 'le', 'quantile'].includes(name)))
  return [...names].map((name): [string, string[]] => [name, [...new Set(series.map(labels => labels[name] ?? ''))]]).filter(([, values]) => values.length > 1)
    .sort(([one, ones], [other, others]) => Number(OUTCOME.test(other)) - Number(OUTCOME.test(one)) || ones.length - others.length)
}

/** The matcher for failed requests, if a label holds HTTP's or gRPC's status. */
function failures(series: Labels[]): string | null {
  const isHttp = (name: string) => /(code|status)$/.test(name) && series.every(labels => /^[1-5](\d\d|xx)$/.test(labels[name] ?? '200'))
  const names = Object.keys(series[0] ?? {})
  const status = names.find(isHttp)
  if (status) return `${plain(status)}=~"5.."`
  return names.includes('grpc_code') ? 'grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded|Unimplemented"' : null
}

export interface Context {
  jobMatcher: string
  prefix: string
  /** Some of the metric's series; of a classic histogram or summary, those of `_count`. */
  series: Labels[]
  /** Whether a counter of the job tells the traffic already. */
  hasTraffic: boolean
}

export const isTraffic = (metric: Metric) => metric.kind === 'counter' && roleOf(metric) === 'traffic'

/** One chart, or up to three where one metric tells rate, errors and duration. */
export function chartsOf(metric: Metric, {jobMatcher, prefix, series, hasTraffic}: Context): Chart[] {
  const {name, kind} = metric
  const [title, unit] = [titleOf(name, prefix), unitOf(metric)]
  const help = metric.help ? `${metric.help} (${name})` : name
  const labels = varying(series)
  const split = labels.find(([, values]) => values.length <= LINES_MAX)?.[0]
  const [by, legend] = split ? [` by (${plain(split)}) `, `{{${split}}}`] : ['', '']
  const rate = (suffix: string, ...more: string[]) => `rate(${selector(name + suffix, [jobMatcher, ...more])}[$__rate_interval])`
  const counted = (grouping: string, ...more: string[]) => kind === 'native histogram' ? `histogram_count(sum${grouping}(${rate('', ...more)}))`
    : `sum${grouping}(${rate(kind === 'counter' ? '' : '_count', ...more)})`
  const failed = failures(series)
  const errors: Chart[] = failed ? [{title: `${title}: server errors`, unit: 'percentunit', help, ...FAILING, lines: {'': `(${counted('', failed)} or 0 * ${counted('')}) / ${counted('')}`}}] : []
  if (kind === 'gauge') return [gauge(metric, {title, unit, help, lines: {}}, selector(name, [jobMatcher]), labels, series.length)]
  if (kind === 'counter') {
    const rateUnit = ({bytes: 'Bps', s: 'short'} as Partial<Record<Unit, Unit>>)[unit] ?? 'ops'
    return [{title: unit === 's' ? `${title}, seconds per second` : title, unit: rateUnit, help, lines: {[legend]: counted(by)}, isStacked: !!split}, ...unit === 'short' ? errors : []]
  }
  const buckets = kind === 'histogram' ? `sum by (le) (${rate('_bucket')})` : `sum(${rate('')})`
  const spread: Chart = kind === 'summary' ? {title: `${title}, mean`, unit, help, lines: {[legend]: `sum${by}(${rate('_sum')}) / ${counted(by)}`}}
    : {title, unit, help, lines: Object.fromEntries([50, 95, 99].map(rank => [`p${rank}`, `histogram_quantile(${rank / 100}, ${buckets})`]))}
  if (hasTraffic || roleOf(metric) !== 'duration') return [spread]
  return [{title: `${title.replace(/ (duration|latency|time)$/, '')}, per second`, unit: 'ops', help, lines: {[legend]: counted(by)}, isStacked: !!split}, ...errors, spread]
}

/** Few series are drawn as they are. Of many, amounts are added and of everything else the highest is shown. */
function gauge({name}: Metric, chart: Chart, selected: string, labels: [string, string[]][], count: number): Chart {
  const age = TIMESTAMP.test(name) && {...chart, title: `${chart.title.replace(/ time(stamp)?$/, '')}, time since`, unit: 's' as const}
  if (count <= LINES_MAX) return {...age || chart, lines: {[labels.map(([label]) => `{{${label}}}`).join(' ')]: age ? `time() - (${selected} > 0)` : selected}}
  if (age) return {...age, lines: {oldest: `time() - min(${selected} > 0)`}}
  const split = labels.find(([, values]) => values.length <= LINES_MAX)?.[0]
  const isAmount = chart.unit === 'bytes' || chart.unit === 'short' && /(s|count|length|size|depth|total)$/.test(name) && !/(status|success|celsius|volts|amperes)$/.test(name)
  const query = `${isAmount ? 'sum' : 'max'}${split ? ` by (${plain(split)}) ` : ''}(${selected})`
  return {...chart, title: `${chart.title}, ${isAmount ? 'sum' : 'highest'}`, lines: {[split ? `{{${split}}}` : '']: query}}
}
