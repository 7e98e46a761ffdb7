// Invented panels of each kind and age. `make dashboards` does the like for a folder of real ones, against Grafana's other libraries.
import {expect, test, vi} from 'vitest'

import {panelOf, readBoard} from '../board/model.ts'
import type {Labels} from '../parts/labels.ts'
import {type Loose, current} from './migrate.ts'
import {type Line, type Picture, pictureOf} from './picture.ts'
import {obstacleOf, omissionsOf, rangeOf, stepOf} from './plan.ts'
import {heightsOf} from './stacks.ts'

// The library loads parts of itself at their first use.
vi.setConfig({testTimeout: 120_000})
vi.stubGlobal('window', {})
vi.stubGlobal('navigator', {language: 'en-US', languages: ['en-US']})

const SETTING = {variables: [{name: 'v', title: 'v', options: ['a.b'], chosen: ['a.b'], isMulti: true, isShown: true, all: ''}], isDark: true, isUtc: true}
const [GREEN, YELLOW, RED, BLUE] = ['#73bf69', '#f2cc0c', '#f2495c', '#5794f2']

type Answer = [Labels, ...(number | null)[]][]

const loaded = (raw: Loose) => current(readBoard(JSON.stringify({panels: [{title: 'T', targets: [{expr: 'q'}], ...raw}]})).sections[0].panels[0].raw)

function picture(raw: Loose, ...answers: Answer[]): Promise<Picture> {
  const panel = loaded(raw)
  const {queries} = panelOf(panel)
  const grid = {start: 0, end: 60 * ((answers[0][0]?.length ?? 2) - 2), step: 60}
  const series = answers.map(answer => answer.map(([metric, ...values]) => ({metric, values})))
  return pictureOf(panel, queries, {queries: queries.map(({expr}) => expr), grid, grids: queries.map(() => grid), series}, SETTING)
}

/** A text for each value, line or row. */
async function shown(raw: Loose, ...answers: Answer[]): Promise<string[]> {
  const drawn = await picture(raw, ...answers)
  const joined = (...parts: (string | undefined)[]) => parts.filter(part => part).join('|').replace(/#\w{6}/g, colour => colour.toLowerCase())
  switch (drawn.kind) {
    case 'nothing': return [drawn.text]
    case 'lines': return drawn.lines.map(({name, calculated, colour}) => joined(name, ...calculated, colour))
    case 'states': return drawn.rows.flatMap(({name, states}) => states.map(({text, from, to}) => joined(name, text, `${from / 1000}-${to / 1000}`)))
    case 'tables': return drawn.tables.flatMap(({columns, rows, footer}) =>
      [joined(...columns.map(({name}) => name)), ...rows.map(row => joined(...row.flatMap(({text, colour}) => [text, colour]))), ...footer ? [joined(...footer)] : []])
    default: return drawn.values.map(({name, text, colour, share}) => joined(name, text, colour, share?.toFixed(2)))
  }
}

const defaults = (defaults: Loose, overrides: Loose[] = []) => ({fieldConfig: {defaults, overrides}})
const override = (id: string, options: unknown, settings: Loose) => ({matcher: {id, options}, properties: Object.entries(settings).map(([id, value]) => ({id, value}))})
const BY_POD = {targets: [{expr: 'q', legendFormat: '{{pod}}'}]}
const PODS: Answer = [[{pod: 'a'}, 1, 9, 2], [{pod: 'b'}, 100, null, 300]]
const tableOf = (...exprs: string[]) => ({targets: exprs.map(expr => ({expr, format: 'table', instant: true}))})

test('units, decimals, calculations, thresholds and mappings of a number', async () => {
  const cases: [Loose, string][] = [
    [defaults({unit: 'bps'}), `1.50 kb/s|${RED}`], [defaults({unit: 'decmbytes', decimals: 1}), `1.5 GB|${RED}`], [defaults({unit: 'suffix: jobs', color: {mode: 'fixed', fixedColor: 'blue'}}), `1500  jobs|${BLUE}`],
    [{options: {reduceOptions: {calcs: ['min']}}, ...defaults({thresholds: {steps: [{color: 'blue', value: 0}, {color: 'red', value: -1}]}})}, `-5|${BLUE}`],
    [{options: {colorMode: 'none'}, ...defaults({mappings: [{type: 2, from: '1000', to: '', text: 'many'}]})}, 'many'],
    [{options: {colorMode: 'none'}, ...defaults({displayName: '${__field.labels.pod} of $v'})}, 'a of a.b|1500'],
    [{options: {colorMode: 'none', textMode: 'name'}, targets: [{expr: 'q', legendFormat: '{{pod}} $v'}]}, 'a a.b'],
    [{options: {colorMode: 'none'}, ...defaults({unit: 'bps', decimals: -1})}, '2 kb/s'],
    [{options: {colorMode: 'none'}, targets: [{expr: 'q', legendFormat: false}]}, '1500'],
  ]
  for (const [raw, expected] of cases) expect(await shown({type: 'stat', ...raw}, [[{pod: 'a'}, -5, 1500, NaN]])).toEqual([expected])
  expect(await shown({type: 'stat', ...defaults({noValue: 'idle'})}, [])).toEqual([`idle|${GREEN}`])
  expect(await shown({type: 'stat', ...tableOf('q'), options: {reduceOptions: {fields: '/^version$/'}}}, [[{version: '1.10'}, 1]])).toEqual([`1.10|${GREEN}`])
})

test('gauges, bars, pies and states', async () => {
  expect(await shown({type: 'gauge', pluginVersion: '11', ...defaults({unit: 'percentunit'})}, [[{}, 0.5, 0.25]])).toEqual([`25%|${GREEN}|0.25`])
  expect(await shown({type: 'piechart', ...BY_POD}, [[{pod: 'a'}, 1], [{pod: 'b'}, 3]])).toEqual([`b|3|${YELLOW}|0.75`, `a|1|${GREEN}|0.25`])
  expect(await shown({type: 'barchart', ...tableOf('q')}, [[{pod: 'a'}, 1], [{pod: 'b'}, 4]])).toEqual([`a|1|${GREEN}|0.25`, `b|4|${GREEN}|1.00`])
  expect(await shown({type: 'bargauge', targets: [{expr: 'q', format: 'heatmap'}], ...defaults({min: 0})}, [[{le: '+Inf'}, 10], [{le: '10'}, 6], [{le: '2'}, 1]]))
    .toEqual([`2|1|${GREEN}|0.20`, `10|5|${GREEN}|1.00`, `+Inf|4|${GREEN}|0.80`])
  const mappings = [{type: 'value', options: {0: {text: 'down'}, 1: {text: 'up'}}}]
  expect(await shown({type: 'state-timeline', ...BY_POD, ...defaults({mappings})}, [[{pod: 'a'}, 1, 1, null, 1, 0]])).toEqual(['a|up|0-120', 'a|up|180-240', 'a|down|240-300'])
})

test('lines have the names, colours, units and calculations of their legend', async () => {
  const overrides = [override('byName', 'b', {unit: 'ms', color: {mode: 'fixed', fixedColor: 'red'}})]
  expect(await shown({type: 'timeseries', ...BY_POD, ...defaults({unit: 's'}, overrides), options: {legend: {calcs: ['max', 'mean']}}}, PODS)).toEqual([`a|9 s|4 s|${GREEN}`, `b|300 ms|200 ms|${RED}`])
  const names = async (legendFormat: string, ...metrics: Labels[]) =>
    (await shown({type: 'timeseries', targets: [{expr: 'q', legendFormat}]}, metrics.map(metric => [metric, 1]))).map(text => text.split('|')[0])
  expect(await names('', {__name__: 'up', job: 'j', pod: 'a'}, {})).toEqual(['up{job="j", pod="a"}', 'q'])
  expect(await names('__auto', {pod: 'a'}, {pod: 'b'})).toEqual(['a', 'b'])
  expect(await names('__auto', {__name__: 'up', job: 'j', pod: 'a'}, {__name__: 'up', job: 'j', pod: 'b'})).toEqual(['{pod="a"}', '{pod="b"}'])
})

test('lines are mirrored and stacked', async () => {
  const heights = async (mode: string) => {
    const raw = {type: 'timeseries', ...BY_POD, ...defaults({custom: {stacking: {mode}}}, [override('byName', 'c', {'custom.transform': 'negative-Y'})])}
    const {lines} = await picture(raw, [[{pod: 'a'}, 1, null, 2], [{pod: 'b'}, 3, 4, 2], [{pod: 'c'}, 5, 5, 5]]) as {lines: Line[]}
    return heightsOf(lines, lines.map(({values}) => values)).heights
  }
  expect(await heights('normal')).toEqual([[1, 0, 2], [4, 4, 4], [-5, -5, -5]])
  expect(await heights('percent')).toEqual([[0.25, 0, 0.5], [1, 1, 1], [-1, -1, -1]])
})

test('tables of several queries, with and without transformations', async () => {
  const answers: Answer[] = [[[{pod: 'a'}, 2], [{pod: 'b'}, 3]], [[{pod: 'b'}, 90], [{pod: 'a'}, 8]]]
  const transformations = [
    {id: 'merge'}, {id: 'calculateField', options: {mode: 'binary', binary: {left: 'Value #B', operator: '/', right: 'Value #A'}, alias: 'each'}},
    {id: 'organize', options: {excludeByName: {Time: true, 'Value #A': true}, renameByName: {'Value #B': 'cores'}}},
  ]
  const options = {sortBy: [{displayName: 'each', desc: true}], footer: {show: true, reducer: ['sum'], fields: ['cores']}}
  expect(await shown({type: 'table', ...tableOf('p', 'c'), transformations, options, ...defaults({}, [override('byName', 'cores', {'custom.cellOptions': {type: 'color-text'}})])}, ...answers))
    .toEqual(['pod|cores|each', `b|90|${RED}|30`, `a|8|${GREEN}|4`, 'Total 98'])
  expect(await shown({type: 'table', targets: [{expr: 'p'}, {expr: 'c'}]}, [[{__name__: 'p', pod: 'a'}, 2]], [[{__name__: 'c', pod: 'a'}, 8]]))
    .toEqual(['Time|pod|Value #A|Value #B', '1970-01-01 00:00:00|a|2|8'])
})

test('panels of Grafana 7 and before', async () => {
  const graph = {type: 'graph', ...BY_POD, yaxes: [{format: 'bytes'}, {format: 'percent'}], legend: {values: true, total: true}, aliasColors: {a: 'blue'}, seriesOverrides: [{alias: '/b/', yaxis: 2}]}
  expect(await shown(graph, PODS)).toEqual([`a|12 B|${BLUE}`, `b|400%|${YELLOW}`])
  const single = {type: 'singlestat', format: 's', thresholds: '3,5', colors: ['green', 'blue', 'red'], colorValue: true, nullText: 'none'}
  expect([await shown(single, [PODS[0]]), await shown(single, [])]).toEqual([[`4 s|${BLUE}`], [`none|${GREEN}`]])
  const styles = [{pattern: 'Time', type: 'hidden'}, {pattern: 'Value', alias: 'size', unit: 'bytes', decimals: 1}]
  expect(await shown({type: 'table', ...tableOf('q'), transform: 'table', styles}, [[{pod: 'a'}, 2048]])).toEqual(['pod|size', 'a|2.0 KiB'])
  expect(await shown({type: 'gauge', options: {fieldOptions: {calcs: ['max'], defaults: {unit: 'percent'}}}}, [PODS[0]])).toEqual([`9%|${GREEN}|0.09`])
})

test('a panel has its own range and step', () => {
  const range = {startMs: Date.UTC(2024, 4, 20, 6), endMs: Date.UTC(2024, 4, 20, 12), isLive: true}
  const own = (raw: Loose, isLive = true) => {
    const {startMs, endMs} = rangeOf(loaded({type: 'stat', ...raw}), {...range, isLive}, SETTING).range
    return [startMs, endMs].map(ms => new Date(ms).toISOString().slice(5, 16)).join(' ')
  }
  expect([own({timeFrom: '1h'}), own({timeFrom: '1h'}, false), own({timeShift: '1d'}), own({timeFrom: 'now/M'})])
    .toEqual(['05-20T11:00 05-20T12:00', '05-20T06:00 05-20T12:00', '05-19T06:00 05-19T12:00', '05-01T00:00 05-20T12:00'])
  expect(() => own({timeShift: 'soon'})).toThrow('cannot be read')
  expect([{}, {maxDataPoints: 100}, {interval: '>2m'}].map(raw => stepOf(loaded({type: 'stat', ...raw}), range, [], 2000))).toEqual([15, 300, 120])
})

test('what is not followed is said', () => {
  expect(obstacleOf(loaded({type: 'table', transformations: [{id: 'seriesToColumns'}, {id: 'spatial', disabled: true}]}))).toBe(null)
  expect(obstacleOf(loaded({type: 'table', transformations: [{id: 'spatial'}]}))).toContain('“spatial”')
  expect(obstacleOf(loaded({type: 'stat', options: {reduceOptions: {calcs: ['mode']}}}))).toContain('“mode”')
  expect(omissionsOf(loaded({type: 'stat', targets: [{expr: 'up'}, {datasource: {type: '__expr__'}}, {expr: '{a="b"}', datasource: {type: 'loki'}}]})))
    .toEqual([expect.stringMatching(/^Query B .* expression/), expect.stringMatching(/^Query C .*“loki”/)])
})
