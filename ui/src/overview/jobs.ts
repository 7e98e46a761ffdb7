// Finds out which jobs have samples, and what to draw for each.
import {read} from '../ask.ts'
import {expectSmall} from '../board/ranges.ts'
import type {RawSeries} from '../graph/matrix.ts'
import {extraFilters} from '../parts/filters.ts'
import {type Labels, matcher, quote, selector} from '../parts/labels.ts'
import type {Range} from '../parts/time.ts'
import {type Part, recognise, withInstances} from '../programs/boards.ts'
import {type Description, chartsOf, isTraffic, metricsOf, prefixOf, ranked} from '../programs/generated.ts'
import {node} from '../programs/machines.ts'
import {tern} from '../programs/monitoring.ts'
import {describe} from '../query/client.ts'

const JOBS_MAX = 1000
const NAMES_MAX = 5000
const INSTANCES_MAX = 1000
/** The graphs of a job with so few instances are asked in one request. */
const FEW_INSTANCES = 10
/** Metadata may have to be asked for metric by metric. */
const DESCRIBED_MAX = 300
/** Of one metric: enough to see which labels vary. */
const SERIES_MAX = 200
/** Metrics with a generated chart, on the first page and on the job's board. */
const GENERATED = {first: 6, all: 48}
const FIRST_CHARTS_OF_UNKNOWN = 8
/** Series that Tern writes about alerts have no job, and are no program's. */
const NOT_ALERTS = '__name__!~"ALERTS.*"'

export interface Job {
  name: string
  /** The known programs that it runs. */
  programs: string[]
  instances: number
  /** For the first page there is one; its charts after the first ones are shown only while they are beyond a limit. */
  parts: Part[]
  /** The time of its first sample, if that is within the range. */
  beginMs: number | null
  /** The usual seconds between two samples; unknown before the second one. */
  spacing?: number
}

const within = (range: Range) => ({start: range.startMs / 1000, end: range.endMs / 1000, ...extraFilters.peek()})

async function values(label: string, match: string | null, range: Range, limit: number, signal: AbortSignal): Promise<string[]> {
  return (await read<string[]>(`api/v1/label/${label}/values`, {'match[]': match ?? undefined, limit, ...within(range)}, {signal})).data
}

const ofJob = (job: string) => `{${matcher('job', job)},__name__!="",${NOT_ALERTS}}`

/** Machines first, Tern itself last. The empty name stands for the series without a job. */
export async function jobNames(range: Range, signal: AbortSignal): Promise<string[]> {
  const running = ({signs}: {signs: string[]}) => values('job', `{__name__=~${quote(signs.join('|'))}}`, range, JOBS_MAX, signal)
  const [all, machines, terns, unnamed] = await Promise.all([
    values('job', `{job!="",${NOT_ALERTS}}`, range, JOBS_MAX, signal), running(node), running(tern), values('__name__', ofJob(''), range, 1, signal),
  ])
  const place = (job: string) => machines.includes(job) ? 0 : terns.includes(job) ? 2 : 1
  return [...all, ...unnamed.length ? [''] : []].sort((one, other) => place(one) - place(other))
}

/** `extent`: the few charts of the first page, or all. */
export async function jobOf(name: string, extent: 'first' | 'all', range: Range, signal: AbortSignal): Promise<Job> {
  const [names, instances] = await Promise.all([values('__name__', ofJob(name), range, NAMES_MAX, signal), values('instance', ofJob(name), range, INSTANCES_MAX, signal)])
  if (instances.length <= FEW_INSTANCES) expectSmall(matcher('job', name))
  const found = recognise(names, matcher('job', name))
  const [programs, runtimes] = [found.programs, found.runtimes].map(parts => instances.length > 1 ? parts.map(withInstances) : parts)
  const [times, own] = await Promise.all([
    timesOf(name, names, range, signal), extent === 'first' && programs.length ? [] : generated(name, found.others, GENERATED[extent], range, signal),
  ])
  const first = (parts: Part[]) => parts.flatMap(({charts, first}) => charts.slice(0, first))
  // The runtime of an exporter says nothing about the program that it reports on.
  const few = programs.length ? first(programs) : [...first(own), ...first(runtimes)].slice(0, FIRST_CHARTS_OF_UNKNOWN)
  const reserve = (programs.length ? programs : runtimes).flatMap(({charts}) => charts).filter(chart => chart.limits && !few.includes(chart))
  const parts = extent === 'all' ? [...programs, ...own, ...runtimes] : [{title: '', charts: [...few, ...reserve], first: few.length}]
  const told = programs.length ? programs : runtimes.slice(1)
  return {name, programs: told.map(({title}) => title), instances: instances.length, parts: parts.filter(({charts}) => charts.length), ...times}
}

/** Read from `up`, or from any metric where there is none. */
async function timesOf(job: string, names: string[], range: Range, signal: AbortSignal): Promise<Pick<Job, 'beginMs' | 'spacing'>> {
  if (!names.length) return {beginMs: null}
  const probe = selector(names.includes('up') ? 'up' : names[0], [matcher('job', job)])
  const {start, end, ...filters} = within(range)
  const step = Math.max(1, Math.ceil((end - start) / 60))
  const [oldest, newest] = await Promise.all([
    read<{result: RawSeries[]}>('api/v1/query_range', {query: `min(timestamp(${probe}))`, start: end - 60 * step, end, step, ...filters}, {signal}),
    read<{result: RawSeries[]}>('api/v1/query', {query: `${probe}[15m]`, time: end, limit: 1, ...filters}, {signal}),
  ])
  const times = (newest.data.result[0]?.values ?? newest.data.result[0]?.histograms ?? []).map(([time]) => time)
  const gaps = times.slice(1).map((time, at) => time - times[at]).sort((one, other) => one - other)
  // The first step that has a value; the first sample is at most one step older.
  const seen = oldest.data.result[0]?.values?.[0]?.[0] ?? start
  const begin = times[0] > seen - step && times[0] <= seen ? times[0] : seen - step
  return {beginMs: begin > start ? begin * 1000 : null, spacing: gaps.length ? Math.max(1, Math.round(gaps[gaps.length >> 1])) : undefined}
}

async function generated(job: string, all: string[], count: number, range: Range, signal: AbortSignal): Promise<Part[]> {
  const names = metricsOf(all, () => null, () => false).length ? all.slice(0, DESCRIBED_MAX) : []
  if (!names.length) return []
  const jobMatcher = matcher('job', job)
  const [described, moving] = await Promise.all([
    Promise.all(names.map(async (name): Promise<[string, Description | null]> => [name, await describe(name).catch(() => null)])).then(entries => new Map(entries)),
    // Without it the order is worse, and the charts are the same.
    movingMetrics(job, range, signal).catch(() => new Set<string>()),
  ])
  const metrics = ranked(metricsOf(names, name => described.get(name) ?? null, name => moving.has(name)))
  const [prefix, hasTraffic] = [prefixOf(metrics), metrics.some(isTraffic)]
  const charts = await Promise.all(metrics.slice(0, count).map(async (metric, at) => {
    const name = ['histogram', 'summary'].includes(metric.kind) ? `${metric.name}_count` : metric.name
    const {data: series} = await read<Labels[]>('api/v1/series', {'match[]': selector(name, [jobMatcher]), limit: SERIES_MAX, ...within(range)}, {signal})
    return chartsOf(metric, {jobMatcher, prefix, series, hasTraffic: hasTraffic || at >= GENERATED.first / 2})
  }))
  return [{title: 'Metrics', charts: charts.flat(), first: GENERATED.first}]
}

/** The metrics whose sum differs between a few times of the last minutes. One instance stands for all, which bounds the cost. */
async function movingMetrics(job: string, range: Range, signal: AbortSignal): Promise<Set<string>> {
  const recent = {...range, startMs: Math.max(range.startMs, range.endMs - 5 * 60e3)}
  const [instance = ''] = await values('instance', ofJob(job), recent, 1, signal)
  const query = `sum by (__name__) ({${matcher('job', job)},${matcher('instance', instance)},__name__!~".*_bucket|"})`
  const {data} = await read<{result: RawSeries[]}>('api/v1/query_range', {query, ...within(recent), step: 15, limit: NAMES_MAX}, {signal})
  const moves = ({values, histograms}: RawSeries) => new Set(values?.map(([, value]) => value) ?? histograms?.map(([, {count}]) => count)).size > 1
  return new Set(data.result.filter(moves).map(({metric}) => metric.__name__))
}
