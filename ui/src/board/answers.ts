// Asks the queries of a panel. Grafana is told the time between two samples; here it is read from the samples.
import {type Freshness, read} from '../ask.ts'
import {type Grid, type RawSeries, type Series, onGrid, toNumber} from '../graph/matrix.ts'
import {extraFilters} from '../parts/filters.ts'
import type {Labels} from '../parts/labels.ts'
import {type Range, grid as gridOf} from '../parts/time.ts'
import {type Variable, filled, intervals, secondsOf} from './fill.ts'
import type {Panel} from './model.ts'
import {SERIES_MAX, askRange} from './ranges.ts'

const SCRAPE_INTERVAL_DEFAULT = 15
/** In a shorter range, the newest step is a visible part of the graph. */
const ALIGNED_MS_MIN = 15 * 60e3
/** The selector before `[$__interval]` or `[$__rate_interval]`. */
const SELECTOR = /((?:[a-zA-Z_:][\w:]*\s*)?\{(?:[^}"]|"(?:[^"\\]|\\.)*")*\}|[a-zA-Z_:][\w:]*)\s*\[\s*\$\{?__(?:rate_)?interval\b/

export interface Answers {
  /** As they were asked. */
  queries: string[]
  /** For each query; one that was asked for a moment has one value. */
  series: Series[][]
  /** For each query; that of a moment has one step. */
  grids: Grid[]
  /** That of the longest step. */
  grid: Grid
  freshness?: Freshness
}

const measured = new Map<string, Promise<number | null>>()

/** The usual seconds between two samples of one series of the query; null where it does not depend on them, or they cannot be told. */
function scrapeInterval(expr: string, range: Range): Promise<number | null> {
  const selector = SELECTOR.exec(expr)?.[1]
  if (!selector) return Promise.resolve(null)
  const ask = async () => {
    const {data} = await read<{result: RawSeries[]}>('api/v1/query', {query: `${selector}[15m]`, time: range.endMs / 1000, limit: 1})
    const times = (data.result[0]?.values ?? data.result[0]?.histograms ?? []).map(([time]) => time)
    const gaps = times.slice(1).map((time, at) => time - times[at]).sort((one, other) => one - other)
    return gaps.length ? Math.round(gaps[gaps.length >> 1]) : null
  }
  if (!measured.has(selector)) measured.set(selector, ask().catch(() => null))
  return measured.get(selector)!.then(seconds => {
    if (seconds === null) measured.delete(selector)
    return seconds
  })
}

export interface Resolution {
  /** The panel's, in pixels. */
  width: number
  /** The seconds between two samples, if the caller knows them. */
  spacing?: number
  /** In seconds, instead of the step that the width gives. With it each query has a step of its own, as in Grafana. */
  step?: number
}

export async function answers(panel: Panel, variables: Variable[], range: Range, {width, spacing, step}: Resolution, signal: AbortSignal): Promise<Answers> {
  const spacings = await Promise.all(panel.queries.map(async ({expr, interval}) =>
    Math.ceil(Math.max(secondsOf(interval, variables), spacing ?? await scrapeInterval(filled(expr, variables), range) ?? 0))))
  const gridFor = (step: number) => {
    // Graphs are aligned to multiples of the step, so that they do not shift at a refresh. A single number must include the newest sample.
    const end = panel.kind === 'graph' && range.endMs - range.startMs >= ALIGNED_MS_MIN ? Math.floor(range.endMs / 1000 / step) * step : range.endMs / 1000
    return {start: end - Math.ceil(Math.max(0, end - range.startMs / 1000) / step) * step, end, step}
  }
  const steps = panel.queries.map(({stepFactor}, at) => step ? Math.max(step, spacings[at]) * stepFactor : Math.max(gridOf(range, width).step, ...spacings))
  const grids = panel.queries.map(({isInstant}, at) => isInstant ? {start: range.endMs / 1000, end: range.endMs / 1000, step: steps[at]} : gridFor(steps[at]))
  const queries = panel.queries.map(({expr}, at) => filled(expr, variables, intervals(range, steps[at], Math.max(spacings[at], spacing ? 1 : SCRAPE_INTERVAL_DEFAULT))))
  const all = await Promise.all(queries.map(async (query, at) => {
    const {end, step} = grids[at]
    if (!panel.queries[at].isInstant) {
      const {data, freshness} = await askRange(query, {...grids[at], columns: 'true', ...extraFilters.peek()}, signal)
      // Fractions of seconds make the number of steps a matter of rounding.
      return {freshness, series: data.result.map(raw => onGrid(raw, {...grids[at], end: end + step / 2}))}
    }
    const fields = {query, limit: SERIES_MAX, time: end, ...extraFilters.peek()}
    const {data: {result}, freshness} = await read<{result: {metric: Labels, value?: [number, string]}[] | [number, string]}>('api/v1/query', fields, {signal})
    // A scalar is a time and a number.
    const samples = typeof result[0] === 'number' ? [{metric: {}, value: result as [number, string]}] : result as {metric: Labels, value?: [number, string]}[]
    return {freshness, series: samples.map(({metric, value}) => ({metric, values: value ? [toNumber(value[1])] : []}))}
  }))
  return {queries, grids, grid: gridFor(Math.max(...steps)), series: all.map(({series}) => series), freshness: all.find(({freshness}) => freshness?.consistency === 'eventual')?.freshness}
}
