// From the API's answer to what is drawn: one column of times, one of values for each series.
import {type Labels, identity} from '../parts/labels.ts'

/** `[boundaries, lower, upper, count]` */
export type Bucket = [number, string, string, string]
export interface Histogram {count: string, sum: string, buckets?: Bucket[]}

/** As the API writes it: times with texts, or one number a step from `start` on where the server knows `columns=true`. */
export interface RawSeries {
  metric: Labels
  values?: [number, string][]
  start?: number
  column?: (number | string | null)[]
  histograms?: [number, Histogram][]
}

export interface Grid {start: number, end: number, step: number}

export interface Series {
  metric: Labels
  /** By step of the grid; null where there is none. */
  values: (number | null)[]
  histograms?: [number, Histogram][]
  /** A name that somebody has given. */
  title?: string
}

export interface Line {
  id: string
  labels: Labels
  title?: string
  /** Which of the panel's queries it answers. */
  query: number
  values: (number | null)[]
  newest: number | null
  max: number | null
  mean: number | null
}

export const stepsOf = (grid: Grid): number => Math.floor((grid.end - grid.start) / grid.step) + 1

export function timesOf(grid: Grid): number[] {
  return Array.from({length: stepsOf(grid)}, (_, at) => grid.start + at * grid.step)
}

export function onGrid({metric, values, start, column, histograms}: RawSeries, grid: Grid): Series {
  if (!column && !values) return {metric, values: [], histograms}
  const at = (time: number) => Math.round((time - grid.start) / grid.step)
  const first = at(start ?? grid.start)
  // A complete column is used as it was parsed, without a copy.
  const isWhole = column?.length === stepsOf(grid) && first === 0 && !column.some(value => typeof value === 'string')
  if (isWhole) return {metric, values: column as (number | null)[], histograms}
  const all = new Array<number | null>(stepsOf(grid)).fill(null)
  const put = (index: number, value: number | string | null) => {
    if (index >= 0 && index < all.length) all[index] = typeof value === 'string' ? toNumber(value) : value
  }
  column?.forEach((value, index) => put(first + index, value))
  values?.forEach(([time, text]) => put(at(time), text))
  return {metric, values: all, histograms}
}

/** NaN is a gap; infinities stay, and are drawn at the edge. */
export function toLine({metric, values, title}: Series, query = 0): Line {
  let newest: number | null = null
  let [max, sum, count, hasNaN] = [-Infinity, 0, 0, false]
  for (const value of values) {
    if (value === null) continue
    if (Number.isNaN(value)) {
      hasNaN = true
      continue
    }
    newest = value
    if (value > max) max = value
    if (Number.isFinite(value)) { sum += value; count++ }
  }
  return {
    id: identity(metric, query), labels: metric, title, query, newest, max: newest === null ? null : max, mean: count ? sum / count : null,
    values: hasNaN ? values.map(value => Number.isNaN(value) ? null : value) : values,
  }
}

export function toNumber(text: string): number {
  const value = Number(text)
  if (!Number.isNaN(value)) return value
  return text === '+Inf' ? Infinity : text === '-Inf' ? -Infinity : NaN
}

/** Largest newest value first; what has none comes last. */
export function bySize(one: Line, other: Line): number {
  return (other.newest ?? -Infinity) - (one.newest ?? -Infinity) || (one.id < other.id ? -1 : 1)
}

/** Each line on top of those before it. Missing counts as 0, only here, and only where another line has a value. */
export function stacked(lines: Line[]): (number | null)[][] {
  const sums = new Array<number>(lines[0]?.values.length ?? 0).fill(0)
  const isThere = sums.map((_, at) => lines.some(line => line.values[at] !== null))
  return lines.map(line => line.values.map((value, at) => {
    if (!isThere[at]) return null
    sums[at] += Number.isFinite(value) ? value! : 0
    return sums[at]
  }))
}

/** Points with a gap on both sides, which no line would show. */
export function lonePoints(values: (number | null)[]): number[] {
  const alone: number[] = []
  for (let at = 0; at < values.length; at++) {
    if (values[at] !== null && (values[at - 1] ?? null) === null && (values[at + 1] ?? null) === null) alone.push(at)
  }
  return alone
}

/** What everything drawn spans. From 0 when the least is below a quarter of the largest and none is negative. */
export function span(columns: (number | null)[][], fromZero: boolean | null): [number, number] {
  let [least, largest] = [Infinity, -Infinity]
  for (const column of columns) {
    for (const value of column) {
      if (value === null || !Number.isFinite(value)) continue
      if (value < least) least = value
      if (value > largest) largest = value
    }
  }
  if (least > largest) return [0, 1]
  const isFromZero = fromZero ?? (least >= 0 && least <= largest / 4)
  if (isFromZero) {
    least = Math.min(least, 0)
    largest = Math.max(largest, 0)
  }
  if (least === largest) {
    const room = Math.abs(least) / 10 || 1
    return isFromZero && least === 0 ? [0, 1] : [least - room, largest + room]
  }
  const room = (largest - least) * 0.05
  return [isFromZero && least === 0 ? 0 : least - room, largest + room]
}
