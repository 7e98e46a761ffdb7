import {expect, test} from 'vitest'

import {looks} from './colours.ts'
import {csvOfGraph} from './export.ts'
import {isHeat, toHeat} from './heat.ts'
import {type Line, type Series, bySize, corners, lonePoints, onGrid, span, stacked, toLine} from './matrix.ts'

const grid = {start: 0, end: 30, step: 10}
const raw = (metric: Record<string, string>, values: [number, string][]): Series => onGrid({metric, values}, grid)
const lines = (count: number): Line[] =>
  Array.from({length: count}, (_, at) => toLine(raw({i: String(at)}, [[0, String(at)]]))).sort(bySize)

test('values stand at their step, and what is missing is a gap', () => {
  const line = toLine(raw({}, [[0, '1'], [20, 'NaN'], [30, '+Inf']]))
  expect(line.values).toEqual([1, null, null, Infinity])
  expect([line.newest, line.max, line.mean, line.bounds]).toEqual([Infinity, Infinity, 1, [1, 1]])
  expect(lonePoints(line.values)).toEqual([0, 3])
})

test('a column is the same as times with texts', () => {
  expect(onGrid({metric: {}, start: 10, column: [1.5, null, '+Inf']}, grid)).toEqual(raw({}, [[10, '1.5'], [30, '+Inf']]))
  expect(onGrid({metric: {}, column: [1, 2, null, 4]}, grid)).toEqual(raw({}, [[0, '1'], [10, '2'], [30, '4']]))
  expect(onGrid({metric: {}, column: [1, 'NaN', '-Inf', 4]}, grid).values).toEqual([1, NaN, -Infinity, 4])
  expect(onGrid({metric: {}}, grid).values).toEqual([])
})

test('a line has corners at its ends, its gaps and its peaks', () => {
  expect(corners([0, 1, 2, 3, 4], 0.1)).toEqual([0, 4])
  expect(corners([0, 0, 0, 9, 0, 0, 0], 0.1)).toEqual([0, 2, 3, 4, 6])
  expect(corners([null, 1, null, null, 2, 2, 2, null, 3], 0.1)).toEqual([1, null, 4, 6, null, 8])
  expect(corners([Infinity, 1, Infinity, 1, -Infinity], 0.1)).toEqual([1, 3])
  expect(corners([null], 0.1)).toEqual([])
})

test.for([0.01, 0.5, 5])('straight lines between the corners miss no value by more than %s', tolerance => {
  let [seed, level] = [1, 0]
  const values = Array.from({length: 1000}, () => level += (seed = seed * 16807 % 2147483647) / 2147483647 - 0.5)
  const steps = corners(values, tolerance) as number[]
  expect([steps[0], steps.at(-1)]).toEqual([0, 999])
  const missed = steps.slice(1).flatMap((to, piece) => {
    const from = steps[piece]
    return values.slice(from, to).map((value, at) => Math.abs(values[from] + (values[to] - values[from]) * at / (to - from) - value))
  })
  expect(Math.max(...missed)).toBeLessThanOrEqual(tolerance)
})

test('the axis begins at 0 when the least value is small beside the largest', () => {
  expect(span([[1, 10]], null)[0]).toBe(0)
  expect(span([[8, 10]], null)[0]).toBeGreaterThan(7)
  expect(span([[-1, 10]], null)[0]).toBeLessThan(-1)
  expect(span([[0, null]], null)).toEqual([0, 1])
})

test('stacked, missing counts as 0 where another line has a value', () => {
  const [one, other] = [raw({a: '1'}, [[0, '1'], [10, '1']]), raw({a: '2'}, [[10, '2']])].map(one => toLine(one))
  expect(stacked([one, other])).toEqual([[1, 1, null, null], [1, 3, null, null]])
})

test('up to 16 lines look different, of more the 8 largest are coloured', () => {
  const few = looks(lines(16), new Map())
  expect(new Set(few.values()).size).toBe(16)
  const many = lines(100)
  const chosen = looks(many, new Map())
  expect(many.filter(line => chosen.get(line.id) !== null)).toEqual(many.slice(0, 8))
})

test('a line keeps its colour, and the first choice follows from the labels', () => {
  const [five] = [lines(5)]
  const kept = new Map<string, number>()
  const before = looks(five, kept)
  const after = looks([...five].reverse().slice(1), kept)
  for (const [id, look] of after) expect(look).toBe(before.get(id))
  expect(looks([...five].reverse(), new Map())).toEqual(looks(five, new Map()))
})

test('classic and native histograms become the same cells', () => {
  const classic = [raw({le: '1'}, [[0, '2']]), raw({le: '2'}, [[0, '5']]), raw({le: '+Inf'}, [[0, '5']])]
  const native: Series[] = [{metric: {}, values: [], histograms: [[0, {count: '5', sum: '7', buckets: [[0, '0', '1', '2'], [0, '1', '2', '3']]}]]}]
  expect(isHeat(classic) && isHeat(native)).toBe(true)
  expect(toHeat(classic, grid)?.columns[0]).toEqual(toHeat(native, grid)?.columns[0])
  expect(isHeat([raw({le: '1'}, [])])).toBe(false)
  expect(toHeat([], grid)).toBeNull()
})

test('CSV holds the numbers of the answer', () => {
  const answers = [[raw({__name__: 'a', b: 'x,"y"'}, [[0, '0.1'], [20, 'NaN'], [30, '-Inf']])]]
  expect(csvOfGraph({answers, grid}).split('\n')).toEqual([
    'time,"a{b=""x,\\""y\\""""}"', '1970-01-01T00:00:00.000Z,0.1', '1970-01-01T00:00:10.000Z,', '1970-01-01T00:00:20.000Z,NaN', '1970-01-01T00:00:30.000Z,-Inf', '',
  ])
})
