import {expect, test} from 'vitest'

import {ALL, type Variable, filled, intervals, named} from './fill.ts'
import {legendOf, measureIn, readBoard} from './model.ts'
import {repeated} from './repeats.ts'

const panel = (id: number, x: number, y: number, more: object = {}) => ({id, type: 'timeseries', title: `p${id}`, gridPos: {x, y, w: 12, h: 8}, targets: [{expr: 'up'}], ...more})

const variable = (name: string, chosen: string[], more: Partial<Variable> = {}): Variable =>
  ({name, title: name, options: [ALL, 'a.b', 'c'], chosen, isMulti: false, isShown: true, all: '', ...more})

test('rows, folded or not, become sections whose panels begin at their top', () => {
  const row = {type: 'row', gridPos: {x: 0, y: 8, w: 24, h: 1}}
  const {sections} = readBoard(JSON.stringify({title: 'T', panels: [
    panel(1, 0, 0), {...row, title: 'open'}, panel(2, 12, 9), {...row, title: 'folded', collapsed: true, panels: [panel(3, 0, 30, {type: 'geomap'})]},
  ]}))
  expect(sections.map(({title, isOpen, panels}) => [title, isOpen, panels.map(({title, x, y, kind}) => [title, x, y, kind])])).toEqual([
    ['', true, [['p1', 0, 0, 'graph']]], ['open', true, [['p2', 12, 0, 'graph']]], ['folded', false, [['p3', 0, 0, null]]],
  ])
})

test('panels of before Grafana 5 are placed by their spans', () => {
  const old = (title: string, span: number) => ({type: 'graph', title, span, fieldConfig: {defaults: {unit: 'bytes'}}, targets: [{expr: 'up'}]})
  const {sections} = readBoard(JSON.stringify({rows: [{height: '250px', panels: [old('a', 6), old('b', 6), old('c', 12)]}]}))
  expect(sections[0].panels.map(({title, x, y, width, field}) => [title, x, y, width, field.unit])).toEqual([['a', 0, 0, 12, 'bytes'], ['b', 12, 0, 12, 'bytes'], ['c', 0, 7, 24, 'bytes']])
  expect(() => readBoard('{"a": 1}')).toThrow('no dashboard')
})

test('variables are filled in as Grafana does', () => {
  const all = [variable('one', ['a.b'], {options: ['a.b']}), variable('odd', ['C:\\"x"'], {options: []}), variable('many', ['a.b', 'c'], {isMulti: true}), variable('every', [ALL]), variable('pattern', [ALL], {all: '.+'})]
  const cases = [
    ['up{i="$one"}', 'up{i="a.b"}'], ['up{i=~"$many"}', 'up{i=~"(a\\\\.b|c)"}'], ['up{i=~"${every:regex}"}', 'up{i=~"(a\\\\.b|c)"}'],
    ['up{i=~"[[pattern]]"}', 'up{i=~".+"}'], ['rate(a[$__rate_interval])', 'rate(a[60s])'], ['up{i="$other"}', 'up{i="$other"}'],
    ['up{i="$odd"}', 'up{i="C:\\\\\\"x\\""}'], ['sum by (${many:csv}) (up{i=~"${many:pipe}"})', 'sum by (a.b,c) (up{i=~"a.b|c"})'],
  ]
  for (const [text, expected] of cases) expect(filled(text, all, {__rate_interval: '60s'})).toBe(expected)
  expect(named('$one, $many, $every', all)).toBe('a.b, a.b + c, All')
  expect(intervals({startMs: 0, endMs: 1, isLive: false} as never, 15, 60).__rate_interval).toBe('240s')
})

test('units and names of lines', () => {
  expect(measureIn('ms')).toEqual({measure: {unit: 's', isRate: false}, factor: 1e-3})
  expect(measureIn('ops')?.measure.isRate).toBe(true)
  expect(measureIn('')).toBe(null)
  expect(legendOf('{{mode}} on {{ instance }}', {mode: 'idle', instance: 'a'})).toBe('idle on a')
  expect(legendOf('{{größe}}{{ }}', {größe: 'a'})).toBe('a')
  expect(legendOf('__auto', {mode: 'idle'})).toBe('')
})

test('resources and the schema v2 are read like the classic form', () => {
  const queries = [{kind: 'PanelQuery', spec: {refId: 'B', query: {kind: 'DataQuery', spec: {expr: 'up', instant: true}}}}]
  const element = (title: string) => ({kind: 'Panel', spec: {title, data: {spec: {queries}}, vizConfig: {kind: 'VizConfig', group: 'stat', spec: {options: {reduceOptions: {calcs: ['max']}}}}}})
  const auto = {kind: 'AutoGridLayout', spec: {items: ['a', 'b'].map(name => ({spec: {element: {name}}}))}}
  const rows = {kind: 'RowsLayout', spec: {rows: [{spec: {title: 'row', collapse: true, repeat: {value: 'job'}, layout: auto}}]}}
  const variables = [{kind: 'QueryVariable', spec: {name: 'job', hide: 'dontHide', query: {kind: 'DataQuery', spec: {query: 'label_values(job)'}}}}]
  const spec = {title: 'T', variables, elements: {a: element('a'), b: element('b')}, layout: {kind: 'TabsLayout', spec: {tabs: [{spec: {title: 'tab', layout: rows}}]}}}
  const board = readBoard(JSON.stringify({kind: 'Dashboard', spec}))
  expect(board.variables).toMatchObject([{name: 'job', type: 'query', query: 'label_values(job)', hide: 0}])
  expect(board.sections).toMatchObject([{title: 'tab / row', isOpen: false, repeat: 'job', panels: [
    {title: 'a', kind: 'number', x: 0, width: 12, raw: {options: {reduceOptions: {calcs: ['max']}}}, queries: [{expr: 'up', refId: 'B', isInstant: true}]}, {title: 'b', x: 12},
  ]}])
  expect(readBoard(JSON.stringify({spec: {panels: [panel(1, 0, 0)]}})).sections[0].panels[0].title).toBe('p1')
})

test('panels and rows are repeated, and others make room', () => {
  const row = {type: 'row', title: 'of $v', repeat: 'v'}
  const {sections} = readBoard(JSON.stringify({panels: [
    panel(1, 0, 0, {repeat: 'v', maxPerRow: 2}), panel(9, 12, 0, {repeatPanelId: 1}), panel(2, 12, 8), row, panel(3, 0, 17, {repeat: 'v', repeatDirection: 'v'}),
  ]}))
  const all = repeated(sections, [variable('v', [ALL], {options: [ALL, 'a', 'b', 'c']})])
  expect(all.map(({title, panels}) => [title, panels.map(({panel: {title, x, y}, variables}) => `${title} ${named('$v', variables)} ${x} ${y}`)])).toEqual([
    ['', ['p1 a 0 0', 'p1 b 12 0', 'p1 c 0 8', 'p2 All 12 8']], ['of a', ['p3 a 0 0']], ['of b', ['p3 b 0 0']], ['of c', ['p3 c 0 0']],
  ])
})

test('a panel takes its library panel, the queries of another panel and the kind of its data source from elsewhere in the file', () => {
  const {sections: [{panels}]} = readBoard(JSON.stringify({
    __elements: {u: {uid: 'u', model: {type: 'stat', title: 'shared', targets: [{expr: 'a'}, {expr: 'b', refId: 'A'}]}}},
    templating: {list: [{type: 'datasource', name: 'logs', query: 'loki'}]},
    panels: [{id: 1, libraryPanel: {uid: 'u'}}, panel(2, 0, 8, {targets: [{panelId: 1}]}), panel(3, 0, 16, {datasource: '${logs}'})],
  }))
  expect(panels.map(({title, queries}) => [title, ...queries.map(({refId, expr}) => `${refId} ${expr}`)])).toEqual([['shared', 'B a', 'A b'], ['p2', 'B a', 'A b'], ['p3']])
})

test.each([
  [{time: {from: 'now-24h', to: 'now'}}, '-24h'], [{time: {from: 'now-6M', to: 'now'}}, '-180d'], [{time: {from: 'now/d', to: 'now/d'}}, 'today'],
  [{time: {from: 'now-3h', to: 'now-1m'}}, '-3h'], [{time: {from: '2019-01-01T00:00:00Z', to: '2019-01-02T00:00:00Z'}}, null], [{}, null],
  [{elements: {}, layout: {spec: {items: []}}, timeSettings: {from: 'now-7d', to: 'now'}}, '-7d'],
])('the range of %j', (more, range) => {
  expect(readBoard(JSON.stringify({panels: [], ...more})).range).toBe(range)
})
