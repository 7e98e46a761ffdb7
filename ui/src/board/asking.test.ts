import {expect, test, vi} from 'vitest'

import {panelOf} from './model.ts'
import type {RawVariable} from './schema.ts'

const read = vi.fn()
vi.mock('../ask.ts', () => ({read}))
vi.mock('../parts/filters.ts', () => ({extraFilters: {peek: () => ({})}}))
const {answers} = await import('./answers.ts')
const {resolve} = await import('./variables.ts')

const RANGE = {startMs: 0, endMs: 7200e3, isLive: false}

test('each query has its own step and windows', async () => {
  read.mockImplementation(async (_, {limit}) => ({data: {result: limit === 1 ? [{values: [[0], [60], [120]]}] : []}}))
  const targets = [{expr: 'rate(a[$__rate_interval])'}, {expr: 'increase(b[$__interval])', interval: '1h'}, {expr: '$__interval_ms', intervalFactor: 2}, {expr: 'c', instant: true}]
  const {queries, grids} = await answers(panelOf({type: 'timeseries', targets}), [], RANGE, {width: 500, step: 20}, new AbortController().signal)
  expect(queries).toEqual(['rate(a[240s])', 'increase(b[3600s])', '40000', 'c'])
  expect(grids.map(({start, step}) => [start, step])).toEqual([[0, 60], [0, 3600], [0, 40], [7200, 20]])
})

const resolved = (...all: Partial<RawVariable>[]) => resolve(all.map(raw => ({name: 'v', type: 'query', query: 'label_values(pod)', ...raw})), () => [], RANGE)

test('options are picked, named and sorted', async () => {
  read.mockResolvedValue({data: ['db-9', 'Web-2', 'db-10']})
  const cases: [Partial<RawVariable>, string][] = [
    [{}, 'db-9 Web-2 db-10'], [{sort: 1}, 'Web-2 db-10 db-9'], [{sort: 4}, 'db-10 db-9 Web-2'], [{sort: 5}, 'db-10 db-9 Web-2'], [{sort: 7}, 'db-9 db-10 Web-2'],
    [{regex: '/db/'}, 'db-9 db-10'], [{regex: 'db'}, ''], [{regex: '/(.*)-/'}, 'db Web'], [{regex: '/(?<text>\\w+)-(?<value>\\d+)/'}, 'db=9 Web=2 db=10'],
    [{type: 'custom', query: 'one : 1, a\\,b'}, 'one=1 a,b'],
  ]
  for (const [raw, expected] of cases) {
    const [{options, texts}] = await resolved(raw)
    expect(options.map(value => texts!.get(value) === value ? value : `${texts!.get(value)}=${value}`).join(' '), JSON.stringify(raw)).toBe(expected)
  }
})

test('the interval "auto" follows the range, whether the file or the address has chosen it', async () => {
  const raw = {name: 'v', type: 'interval', query: '1m,5m', auto: true}
  expect((await resolve([{...raw, current: {value: '1m'}}], () => ['$__auto'], RANGE))[0].chosen).toEqual(['240s'])
  expect((await resolve([{...raw, current: {value: '$__auto_interval_v'}}], () => [], {...RANGE, endMs: 3600e3}))[0].chosen).toEqual(['120s'])
})

test('a variable may name a later one, and says when it does not work', async () => {
  read.mockImplementation(async (_, fields) => { throw new Error(fields['match[]']) })
  const [first, , filters] = await resolved(
    {query: 'label_values(up{job="$job"}, pod)', allValue: '$job-.*', current: {value: 'saved'}}, {name: 'job', type: 'constant', query: 'api'},
    {name: 'filters', type: 'adhoc', filters: [{key: 'a', operator: '=', value: 'b'}]})
  expect(first).toMatchObject({chosen: ['saved'], all: 'api-.*', fault: expect.stringContaining('up{job="api"}')})
  expect(filters.fault).toBe('its filters are not applied (a="b").')
})
