import {expect, test, vi} from 'vitest'

const read = vi.fn()
vi.mock('../ask.ts', () => ({read}))
const {askRange} = await import('./ranges.ts')

const answer = (...metrics: Record<string, string>[]) => ({data: {result: metrics.map(metric => ({metric}))}})
const both = async () => {
  read.mockClear()
  const answers = await Promise.all(['a', 'b'].map(query => askRange(query, {step: 15}, new AbortController().signal)))
  return [answers.map(({data}) => data.result.map(({metric}) => metric)), read.mock.calls.length]
}

test('queries are asked alone first, then together, and alone again when that fails', async () => {
  read.mockImplementation(async (_, {query}) => query ? answer({of: query}) : answer({of: 'b', __query__: '1'}, {of: 'a', __query__: '0'}))
  const each = [[{of: 'a'}], [{of: 'b'}]]
  expect(await both()).toEqual([each, 2])
  expect(await both()).toEqual([each, 1])
  read.mockRejectedValueOnce(new Error('too many samples'))
  expect(await both()).toEqual([each, 3])
})
