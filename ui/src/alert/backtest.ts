// "Would have fired": what an alert with a condition would have done in the past. The states are those of the server's own
// evaluation: pending until the condition has held for `for`, then firing, and for `keep_firing_for` longer.
import {read} from '../ask.ts'
import type {Labels} from '../parts/labels.ts'

export interface Condition {
  query: string
  forMs: number
  keepMs: number
}

export interface Firing {
  labels: Labels
  startMs: number
  /** Null: it would fire now. */
  endMs: number | null
}

export interface Backtest {
  firings: Firing[]
  /** More series met the condition than were asked for. */
  isCut: boolean
  stepMs: number
}

/** `times` are those at which the condition held, in seconds; `end` is the last one that was looked at. */
export function firings(labels: Labels, times: number[], {forMs, keepMs}: Pick<Condition, 'forMs' | 'keepMs'>, step: number, end: number): Firing[] {
  const found: Firing[] = []
  const held = new Set(times)
  let activeSince: number | null = null
  let firing: Firing | null = null
  let goneSince: number | null = null
  for (let time = times[0] ?? end + 1; time <= end; time += step) {
    if (held.has(time)) {
      goneSince = null
      activeSince ??= time
      if (!firing && (time - activeSince) * 1000 >= forMs) found.push(firing = {labels, startMs: time * 1000, endMs: null})
      continue
    }
    if (firing && keepMs > 0) {
      goneSince ??= time
      if ((time - goneSince) * 1000 < keepMs) continue
    }
    if (firing) firing.endMs = time * 1000
    firing = activeSince = goneSince = null
  }
  return found
}

const STEP_LEAST_S = 60
/** Below the server's bound of points a series. */
const POINTS_MAX = 10_500
const SERIES_MAX = 100

export async function backtest(condition: Condition, startMs: number, endMs: number, fields: Record<string, string>, signal: AbortSignal): Promise<Backtest> {
  const step = Math.max(STEP_LEAST_S, Math.ceil((endMs - startMs) / 1000 / POINTS_MAX / STEP_LEAST_S) * STEP_LEAST_S)
  const [start, end] = [startMs, endMs].map(ms => Math.floor(ms / 1000 / step) * step)
  // Only the presence of a value matters here, and zeros make the answer smaller.
  const query = `(${condition.query}\n) * 0`
  const answer = await read<{result: {metric: Labels, values?: [number, string][]}[]}>('api/v1/query_range',
    {query, start, end, step, limit: SERIES_MAX, ...fields}, {signal})
  const all = answer.data.result.flatMap(series => firings(series.metric, (series.values ?? []).map(([time]) => time), condition, step, end))
  return {firings: all.sort((one, other) => other.startMs - one.startMs), isCut: answer.data.result.length >= SERIES_MAX, stepMs: step * 1000}
}

/** How long anything fired, each moment counted once. */
export function togetherMs(all: Firing[], nowMs: number): number {
  let [sum, until] = [0, 0]
  for (const {startMs, endMs} of all.toSorted((one, other) => one.startMs - other.startMs)) {
    const end = endMs ?? nowMs
    sum += Math.max(0, end - Math.max(startMs, until))
    until = Math.max(until, end)
  }
  return sum
}
