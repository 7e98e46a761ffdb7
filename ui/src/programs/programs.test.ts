import {expect, test} from 'vitest'

import {readBoard} from '../board/model.ts'
import {PROGRAMS, dashboardOf, recognise, withInstances} from './boards.ts'
import {metricsIn} from './define.ts'
import {type Description, chartsOf, metricsOf, prefixOf, ranked} from './generated.ts'
import {RUNTIMES} from './runtimes.ts'

const JOB = 'job="x"'

test('every metric of a known program stands in braces, where the job is put in', () => {
  for (const {name, charts, owns} of [...PROGRAMS, ...RUNTIMES]) {
    for (const expression of charts.flatMap(chart => Object.values(chart.lines).flat())) {
      const bare = expression.replace(/"[^"]*"|\b(by|on) \([^)]*\)|[\w:]+\{[^}]*\}/g, '').match(/[\w:]+/g)?.filter(word => owns.test(word))
      expect(bare ?? [], `${name}: ${expression}`).toEqual([])
      expect(metricsIn(expression).length, `${name}: ${expression}`).toBeGreaterThan(0)
    }
  }
})

test('a program is recognised by its metrics, and gets the charts that it has metrics for', () => {
  const {programs, runtimes, others} = recognise(['redis_up', 'redis_connected_clients', 'redis_other', 'go_goroutines', 'orders_total'], JOB)
  expect([programs, runtimes].map(parts => parts.map(({title}) => title))).toEqual([['Redis'], ['Go']])
  expect(programs[0].charts.map(({title}) => title)).toEqual(['Clients', 'Not reachable'])
  expect(withInstances(programs[0]).charts[0].lines).toEqual({'connected {{instance}}': 'max by (instance) (redis_connected_clients{job="x"})'})
  expect(others).toEqual(['orders_total'])
})

test('the older names of a metric and native histograms are used where a job has them', () => {
  expect(recognise(['jvm_memory_bytes_used'], JOB).runtimes[0].charts[0].lines).toEqual({used: 'sum by (instance) (jvm_memory_bytes_used{job="x",area="heap"} > 0)'})
  expect(recognise(['tern_ready', 'tern_ingest_commit_seconds'], JOB).programs[0].charts[0].lines).toEqual({
    '': 'histogram_quantile(0.99, sum by (instance) (rate(tern_ingest_commit_seconds{job="x"}[$__rate_interval])))',
  })
})

test('the name of a job may hold anything', () => {
  const {lines} = recognise(['go_goroutines'], 'job="a{}[]$&"').runtimes[0].charts[0]
  expect(lines['']).toBe('max by (instance) (go_goroutines{job="a{}[]$&"})')
})

const described = (all: Record<string, Partial<Description>>) => (name: string) => all[name] ? {type: '', help: '', unit: '', ...all[name]} : null

test('generated charts begin with traffic, errors, duration and saturation; what does not move comes last', () => {
  const names = ['up', 'a_build_info', 'a_cache_bytes', 'a_declined_total', 'a_latency_seconds_bucket', 'a_latency_seconds_count', 'a_latency_seconds_sum', 'a_queue_length',
    'a_requests_created', 'a_requests_total', 'a_threads_active']
  const metrics = metricsOf(names, described({a_declined_total: {help: 'Payments that failed.'}}), name => !/declined|threads/.test(name))
  expect(ranked(metrics).map(({name}) => name)).toEqual(['a_requests_total', 'a_declined_total', 'a_latency_seconds', 'a_queue_length', 'a_cache_bytes', 'a_threads_active'])
  expect(prefixOf(metrics)).toBe('a_')
})

function generated(names: string[], metadata: Record<string, Partial<Description>>, series: Record<string, string>[]) {
  const charts = chartsOf(metricsOf(names, described(metadata), () => true)[0], {jobMatcher: JOB, prefix: '', series, hasTraffic: false})
  return readBoard(dashboardOf('', [{title: '', charts}])).sections[0].panels.map(({title, field, queries}) => [title, field.unit, queries[0].expr.replaceAll('[$__rate_interval]', '[]')])
}

test('one timer with a status gives rate, errors and duration', () => {
  const names = ['count', 'max', 'sum'].map(suffix => `http_server_seconds_${suffix}`)
  const all = 'sum(rate(http_server_seconds_count{job="x"}[]))'
  expect(generated(names, {}, [{status: '200', uri: '/a'}, {status: '404', uri: '/b'}])).toEqual([
    ['HTTP server, per second', 'ops', 'sum by (status) (rate(http_server_seconds_count{job="x"}[]))'],
    ['HTTP server: server errors', 'percentunit', `(sum(rate(http_server_seconds_count{job="x",status=~"5.."}[])) or 0 * ${all}) / ${all}`],
    ['HTTP server, mean', 's', 'sum by (status) (rate(http_server_seconds_sum{job="x"}[])) / sum by (status) (rate(http_server_seconds_count{job="x"}[]))'],
  ])
})

test('type and unit come from the metadata where the name does not tell them', () => {
  expect(generated(['net.sent'], {'net.sent': {type: 'counter', unit: 'By'}}, [{}])).toEqual([['Net sent', 'Bps', 'sum(rate({"net.sent",job="x"}[]))']])
  expect(generated(['items_total'], {items_total: {type: 'gauge', help: 'Size in bytes.'}}, [{}])).toEqual([['Items', 'bytes', 'items_total{job="x"}']])
  const many = Array.from({length: 30}, (_, at) => ({room: `r${at}`, floor: `f${at % 3}`}))
  expect(generated(['heat_celsius'], {}, many)).toEqual([['Heat celsius, highest', 'celsius', 'max by (floor) (heat_celsius{job="x"})']])
})
