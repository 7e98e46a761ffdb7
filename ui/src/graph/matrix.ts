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
  /** The least and the largest finite value; empty without one. */
  bounds: number[]
}

export const stepsOf = (grid: Grid): number => Math.floor((grid.end - grid.start) / grid.step) + 1

export function timesOf(grid: Grid): number[] {
  return Array.from({length: stepsOf(grid)}, (_, at) => grid.start + at * grid.step)
}

/** What a column holds as text, because JSON has no such numbers. */
const NOT_FINITE = ['NaN', '+Inf', '-Inf']

export function onGrid({metric, values, start, column, histograms}: RawSeries, grid: Grid): Series {
  if (!column && !values) return {metric, values: [], histograms}
  const at = (time: number) => Math.round((time - grid.start) / grid.step)
  const first = at(start ?? grid.start)
  // A complete column is used as it was parsed, without a copy.
  const isWhole = column?.length === stepsOf(grid) && first === 0 && !NOT_FINITE.some(text => column.includes(text))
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
  const {least, largest, sum, count, nulls} = summed(values)
  const isFinite = count + nulls === values.length
  const drawn = isFinite ? values : values.map(value => Number.isNaN(value) ? null : value)
  const newest = drawn.findLast(value => value !== null) ?? null
  return {
    id: identity(metric, query), labels: metric, title, query, values: drawn, newest, mean: count ? sum / count : null, bounds: count ? [least, largest] : [],
    max: newest === null ? null : !isFinite && drawn.includes(Infinity) ? Infinity : largest,
  }
}

/** Of the finite values. Every value of a graph passes here, mostly before the browser has compiled the loop: so it calls nothing. */
function summed(values: (number | null)[]) {
  let least = Infinity, largest = -Infinity, sum = 0, count = 0, nulls = 0
  for (let at = 0; at < values.length; at++) {
    const value = values[at]
    if (value === null) nulls++
    else if (value - value === 0) {
      if (value < least) least = value
      if (value > largest) largest = value
      sum += value
      count++
    }
  }
  return {least, largest, sum, count, nulls}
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

/**
 * The steps at which a line bends or ends: straight lines between them miss no value by more than `tolerance`. Null parts the line at a gap.
 * Most lines of a crowded graph are nearly straight, and drawing takes as long as a line has pieces. Infinities are passed over.
 */
export function corners(values: (number | null)[], tolerance: number): (number | null)[] {
  const found: (number | null)[] = []
  // The piece begins at `from`; with a slope between `low` and `high` it passes near all values up to `last`.
  let from = -1, last = -1, base = 0, low = -Infinity, high = Infinity
  for (let at = 0; at < values.length; at++) {
    const value = values[at]
    if (value === null) {
      if (last > from) found.push(last)
      if (last >= 0) found.push(null)
      from = last = -1
    } else if (value - value === 0) {
      let slope = (value - base) / (at - from)
      if (last < 0 || slope < low || slope > high) {
        found.push(from = last < 0 ? at : last)
        base = values[from]!
        slope = (value - base) / (at - from)
        low = -Infinity
        high = Infinity
      }
      const room = tolerance / (at - from)
      if (slope - room > low) low = slope - room
      if (slope + room < high) high = slope + room
      last = at
    }
  }
  if (last > from) found.push(last)
  return found
}

/** What everything drawn spans. From 0 when the least is below a quarter of the largest and none is negative. */
export function span(columns: (number | null)[][], fromZero: boolean | null): [number, number] {
  let {least, largest} = summed(columns.flat())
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
