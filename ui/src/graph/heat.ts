// Histograms as cells: one column a step, one cell a bucket, coloured by the logarithm of its count. Classic and native
// histograms become the same cells.
import {type Grid, type Series, stepsOf, toNumber} from './matrix.ts'

export interface Cell {lower: number, upper: number, count: number}

export interface Heat {
  /** By step of the grid. */
  columns: Cell[][]
  lower: number
  upper: number
  least: number
  most: number
}

/** `by (le)` of a classic histogram: cumulative, so each bucket loses what the one below it has. */
function classicColumns(all: Series[], count: number): Cell[][] {
  // Series that differ in more than their bound are one histogram together.
  const sums = new Map<number, (number | null)[]>()
  for (const raw of all.filter(raw => 'le' in raw.metric)) {
    const upper = toNumber(raw.metric.le)
    const before = sums.get(upper)
    sums.set(upper, raw.values.map((value, at) => value === null ? before?.[at] ?? null : (before?.[at] ?? 0) + (value || 0)))
  }
  const buckets = [...sums].map(([upper, values]) => ({upper, values})).sort((one, other) => one.upper - other.upper)
  return Array.from({length: count}, (_, at) => {
    let below = 0
    let lower = 0
    return buckets.flatMap(bucket => {
      const sum = bucket.values[at] ?? null
      if (sum === null) return []
      const cell = {lower, upper: bucket.upper, count: Math.max(0, sum - below)}
      below = Math.max(below, sum)
      lower = bucket.upper
      return cell.count > 0 ? [cell] : []
    })
  })
}

function nativeColumns(all: Series[], grid: Grid, count: number): Cell[][] {
  const columns: Cell[][] = Array.from({length: count}, () => [])
  for (const [time, histogram] of all.flatMap(raw => raw.histograms ?? [])) {
    const column = columns[Math.round((time - grid.start) / grid.step)]
    for (const [, lower, upper, text] of histogram.buckets ?? []) {
      const cell = {lower: toNumber(lower), upper: toNumber(upper), count: toNumber(text)}
      if (column && cell.count > 0) column.push(cell)
    }
  }
  return columns
}

export function isHeat(all: Series[]): boolean {
  return all.length > 0 && (all.some(raw => raw.histograms?.length) || (all.length > 1 && all.every(raw => 'le' in raw.metric)))
}

/** Null when nothing was counted. */
export function toHeat(all: Series[], grid: Grid): Heat | null {
  const count = stepsOf(grid)
  const isNative = all.some(raw => raw.histograms?.length)
  const columns = isNative ? nativeColumns(all, grid, count) : classicColumns(all, count)
  const cells = columns.flat()
  if (!cells.length) return null
  // Without a last boundary the cell is drawn one bucket high.
  const bounds = [...new Set(cells.flatMap(cell => [cell.lower, cell.upper]))].filter(Number.isFinite).sort((one, other) => one - other)
  const positive = bounds.filter(bound => bound > 0)
  const factor = positive.length > 1 ? Math.min(10, positive[positive.length - 1] / positive[positive.length - 2]) : 2
  const top = (positive.at(-1) ?? 1) * (cells.some(cell => cell.upper === Infinity) ? factor : 1)
  const bottom = (positive[0] ?? top / 10) / (cells.some(cell => cell.lower <= 0) ? 2 : 1)
  const counts = cells.map(cell => cell.count)
  return {
    columns: columns.map(column => column.map(cell => ({
      lower: Math.max(cell.lower, bottom), upper: cell.upper === Infinity ? top : Math.max(cell.upper, bottom), count: cell.count,
    }))),
    lower: bottom, upper: top, least: counts.reduce((a, b) => Math.min(a, b)), most: counts.reduce((a, b) => Math.max(a, b)),
  }
}

/** Buckets below this share of the fullest one get the same colour, which leaves the other colours to the fuller ones. */
const SHADED_PART = 1 / 64

/** 0-6: which of the seven colours. */
export function shade(count: number, heat: Heat): number {
  if (heat.most <= heat.least) return 4
  const least = Math.max(heat.least, heat.most * SHADED_PART)
  const share = Math.log(count / least) / Math.log(heat.most / least)
  return Math.min(6, Math.max(0, Math.floor(share * 7)))
}
