// One number of a series, by the names of Grafana's calculations.
// Source: https://grafana.com/docs/grafana/latest/panels-visualizations/query-transform-data/calculation-types/

/** `numbers` is never empty and has no NaN; `all` are the samples as they came. */
type Reducer = (numbers: number[], all: number[]) => number | null

const sum = (numbers: number[]) => numbers.reduce((sum, value) => sum + value, 0)
const mean = (numbers: number[]) => sum(numbers) / numbers.length
const variance = (numbers: number[]) => { const middle = mean(numbers); return mean(numbers.map(value => (value - middle) ** 2)) }
const sorted = (numbers: number[]) => numbers.toSorted((one, other) => one - other)
const steps = (numbers: number[]) => numbers.slice(1).map((value, at) => value - numbers[at])

const REDUCERS: Record<string, Reducer> = {
  lastNotNull: numbers => numbers.at(-1)!, last: (_, all) => all.at(-1)!, firstNotNull: numbers => numbers[0], first: (_, all) => all[0],
  min: numbers => Math.min(...numbers), max: numbers => Math.max(...numbers), sum, mean, count: (_, all) => all.length,
  range: numbers => Math.max(...numbers) - Math.min(...numbers), diff: numbers => numbers.at(-1)! - numbers[0],
  diffperc: numbers => (numbers.at(-1)! - numbers[0]) / numbers[0] * 100,
  // As in Grafana 13.2, the first rise after a fall is left out too (findings/grafana-delta-skips-the-rise-after-a-reset.sh).
  delta: numbers => sum(steps(numbers).filter((step, at, all) => step >= 0 && !(all[at - 1] < 0))),
  step: numbers => numbers.length > 1 ? Math.min(...steps(numbers)) : null,
  logmin: numbers => numbers.some(value => value > 0) ? Math.min(...numbers.filter(value => value > 0)) : null,
  median: numbers => mean(sorted(numbers).slice((numbers.length - 1) >> 1, (numbers.length >> 1) + 1)),
  variance, stdDev: numbers => Math.sqrt(variance(numbers)),
  changeCount: numbers => steps(numbers).filter(step => step !== 0).length, distinctCount: numbers => new Set(numbers).size,
}

function reducerOf(name: string): Reducer | null {
  const percent = /^p(\d\d?)$/.exec(name)?.[1]
  if (percent) return numbers => sorted(numbers)[Math.round((numbers.length - 1) * Number(percent) / 100)]
  return Object.hasOwn(REDUCERS, name) ? REDUCERS[name] : null
}

export const isKnownReducer = (name: string) => reducerOf(name) !== null

/** Null where there is no number. */
export function reduce(name: string, samples: number[]): number | null {
  const numbers = samples.filter(value => !Number.isNaN(value))
  return numbers.length ? reducerOf(name)?.(numbers, samples) ?? null : null
}
