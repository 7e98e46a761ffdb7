// Grafana's own Prometheus data source (`@grafana/prometheus`) asks three nodes what its editors, variables, filters and panels need.
// TERN names the binary. Run by `make grafana-test`.

const assert = require('node:assert/strict')
const {spawn} = require('node:child_process')
const {once} = require('node:events')
const fs = require('node:fs')
const net = require('node:net')
const os = require('node:os')
const {dirname} = require('node:path')
const {after, before, test} = require('node:test')
const {setTimeout: pause} = require('node:timers/promises')

const {calls, dataSource} = require('./browser.cjs')
const {dateTime} = require('@grafana/data')
const {lastValueFrom} = require('rxjs')

const folder = fs.mkdtempSync(`${os.tmpdir()}/tern-grafana-`)
const pods = Array.from({length: 3000}, (_, number) => `checkout-${number}-7d9f8b6c5d-abcde.prod`)
const TRACE = '5b8efff798038103d269b633813fc60c'
const writtenSeconds = Math.floor(Date.now() / 1000) - 60
const nodes = []
let base

function lastHour() {
  const [from, to] = [dateTime().subtract(1, 'hour'), dateTime().add(1, 'minute')]
  return {from, to, raw: {from, to}}
}

async function freePorts(count) {
  const servers = Array.from({length: count}, () => net.createServer().listen(0, '127.0.0.1'))
  await Promise.all(servers.map(server => once(server, 'listening')))
  const ports = servers.map(server => server.address().port)
  await Promise.all(servers.map(server => once(server.close(), 'close')))
  return ports
}

async function until(what, holds) {
  for (const end = Date.now() + 120_000; !(await holds().catch(() => false)); await pause(200)) assert(Date.now() < end, `waited for ${what}`)
}

before(async () => {
  const addresses = (await freePorts(6)).map(port => `127.0.0.1:${port}`)
  const peers = [1, 2, 3].map(id => `${id}=${addresses[id + 2]}/${addresses[id - 1]}`).join(',')
  // The rule records nothing, so the list of metrics does not depend on whether it has run.
  fs.writeFileSync(`${folder}/rules.yml`, 'groups: [{name: g, rules: [{record: "job:jobs:rate5m", expr: "rate(retired_jobs_total[5m])"}]}]')
  for (const id of [1, 2, 3]) {
    const place = ['--data-dir', `${folder}/${id}`, '--node-id', id, '--http', addresses[id - 1], '--grpc', addresses[id + 2], '--peers', peers]
    nodes.push(spawn(process.env.TERN, ['server', ...place, '--features', 'search-api', '--rules-files', `${folder}/rules.yml`], {stdio: 'ignore'}))
  }
  base = `http://${addresses[0]}`
  const body = [
    '# HELP jobs_total Jobs done.\n# TYPE jobs_total counter',
    'jobs_total{job="api","app.kubernetes.io/name"="shop"} 3\njobs_total{job="db"} 4',
    'latency_bucket{job="api",le="+Inf"} 1\n{"http.requests",job="api"} 5',
    ...pods.map(pod => `pod_up{pod="${pod}"} 1`),
    '',
  ].join('\n')
  await until('a write', async () => (await fetch(`${base}/api/v1/import/prometheus`, {method: 'POST', body})).ok)
  const timeUnixNano = `${writtenSeconds}000000000`
  const point = {timeUnixNano, count: 3, sum: 8, positive: {bucketCounts: [1, 2]}, exemplars: [{timeUnixNano, asDouble: 3, traceId: TRACE}]}
  const metrics = [{name: 'waits', exponentialHistogram: {aggregationTemporality: 2, dataPoints: [point]}}]
  const otlp = {method: 'POST', headers: {'content-type': 'application/json'}, body: JSON.stringify({resourceMetrics: [{scopeMetrics: [{metrics}]}]})}
  await until('a native histogram', async () => (await fetch(`${base}/v1/metrics`, otlp)).ok)
  await until('the rules', async () => (await (await fetch(`${base}/api/v1/rules`)).json()).data.groups.length === 1)
})

after(async () => {
  await Promise.all(nodes.map(node => node.kill('SIGKILL') && once(node, 'exit')))
  fs.rmSync(folder, {recursive: true})
  window.close()
})

test('finds recording rules and exemplars when it starts', async () => {
  const source = dataSource(base)
  await source.loadRules()
  assert.equal(source.ruleMappings['job:jobs:rate5m'][0].query, 'rate(retired_jobs_total[5m])')
  assert.equal(await source.areExemplarsAvailable(), true)
})

const WAYS = {'the label calls': {}, GET: {httpMethod: 'GET'}, 'the series call': {seriesEndpoint: true}, 'the search API': {enableSearchApi: true}}
for (const [way, settings] of Object.entries(WAYS)) {
  test(`editors, variables and filters by ${way}`, async () => {
    const first = calls.length
    const source = dataSource(base, settings, {pod: pods})
    const [editor, range] = [source.languageProvider, lastHour()]
    await editor.start(range)
    assert.deepEqual(editor.retrieveMetrics().toSorted(), ['http.requests', 'jobs_total', 'latency_bucket', 'pod_up', 'waits'])
    assert.deepEqual(editor.retrieveHistogramMetrics(), ['latency_bucket'])
    assert.deepEqual(editor.retrieveMetricsMetadata().jobs_total, {type: 'counter', help: 'Jobs done.', unit: ''})
    assert((await editor.queryLabelKeys(range, '{__name__="jobs_total"}')).includes('app.kubernetes.io/name'))
    assert.deepEqual(await editor.queryLabelValues(range, 'job', '{"http.requests"}'), ['api'])

    const variable = async query => (await source.metricFindQuery(query, {range})).map(({text}) => text).toSorted()
    assert.deepEqual(await variable('label_values(jobs_total, job)'), ['api', 'db'])
    assert.deepEqual(await variable('label_values(app.kubernetes.io/name)'), ['shop'])
    assert.equal((await variable('label_values(pod_up, pod)')).length, pods.length)
    // With the series call, the library itself loses the values of a selector that has escaped characters.
    if (!settings.seriesEndpoint) assert.equal((await variable('label_values(pod_up{pod=~"$pod"}, pod)')).length, pods.length)
    assert.deepEqual(await variable('metrics(jobs.*)'), ['jobs_total'])
    assert((await variable('label_names(latency)')).includes('le'))
    assert.match((await variable('query_result(sum(last_over_time(jobs_total[$__range])))'))[0], /^\{\} 7 \d+$/)
    assert.deepEqual(await variable('jobs_total{job="db"}'), ['jobs_total{job="db"}'])

    const filters = [{key: 'job', operator: '=', value: 'api'}]
    assert((await source.getTagKeys({filters, timeRange: range})).some(({text}) => text === 'le'))
    assert.deepEqual(await source.getTagValues({key: 'le', filters, timeRange: range}), [{value: '+Inf', text: '+Inf'}])
    assert.deepEqual(calls.slice(first).filter(({status}) => status !== 200), [])
    assert.equal(calls.slice(first).some(({path}) => path.includes('/search/')), settings.enableSearchApi === true)
  })
}

test('searches with a typing error, and gets metadata', async () => {
  const search = dataSource(base, {enableSearchApi: true}).languageProvider.getSearchApiClient()
  const {results} = await search.searchMetricNames(lastHour(), 'jobs totl', {includeMetadata: true})
  assert.deepEqual([results[0].name, results[0].type], ['jobs_total', 'counter'])
})

test('searches label names and values while they are typed', async () => {
  const search = dataSource(base, {enableSearchApi: true}).languageProvider.getSearchApiClient()
  const match = '{__name__="jobs_total"}'
  assert.deepEqual((await search.searchLabelNames(lastHour(), 'kuber', {match})).results.map(({name}) => name), ['app.kubernetes.io/name'])
  assert.deepEqual((await search.searchLabelValues(lastHour(), 'job', 'AP', {match})).results.map(({value}) => value), ['api'])
})

/** Runs one query of a panel through the library, and gives the answers to its calls. */
async function panel(source, target, filters = []) {
  const first = calls.length
  const request = {range: lastHour(), interval: '15s', intervalMs: 15_000, timezone: 'utc', scopedVars: {}, app: 'dashboard', filters}
  const {error} = await lastValueFrom(source.query({...request, targets: [{refId: 'A', ...target}]}))
  assert.equal(error, undefined)
  return calls.slice(first).map(({answer}) => answer)
}

// Grafana's server reads these answers field by field, and fails on or reports other fields and types.
for (const httpMethod of ['POST', 'GET']) {
  test(`graphs, tables and heat maps by ${httpMethod}`, async () => {
    const source = dataSource(base, {httpMethod, queryTimeout: '120s'}, {pod: pods})
    const expr = 'sum(last_over_time(pod_up{pod=~"$pod"}[1h]))'
    const [graph, table] = await panel(source, {expr, range: true, instant: true})
    assert.deepEqual([graph.data.resultType, table.data.resultType], ['matrix', 'vector'])
    const [time, value] = graph.data.result[0].values.at(-1)
    assert.deepEqual([time % 15, value, table.data.result[0].value[1]], [0, '3000', '3000'])

    const shop = [{key: 'app.kubernetes.io/name', operator: '=', value: 'shop'}]
    const [filtered] = await panel(source, {expr: 'sum(last_over_time(jobs_total[1h]))', instant: true}, shop)
    assert.equal(filtered.data.result[0].value[1], '3')

    const [heatMap, exemplars] = await panel(source, {expr: 'last_over_time(waits[1h])', range: true, exemplar: true, format: 'heatmap'})
    assert.deepEqual(heatMap.data.result[0].histograms.at(-1)[1], {count: '3', sum: '8', buckets: [[0, '1', '2', '1'], [0, '2', '4', '2']]})
    const exemplar = {labels: {trace_id: TRACE}, value: '3', timestamp: writtenSeconds}
    assert.deepEqual(exemplars.data, [{seriesLabels: {__name__: 'waits'}, exemplars: [exemplar]}])
  })
}

test('panels get errors and notices that they can show', async () => {
  const source = dataSource(base)
  const [{status, errorType, error}] = await panel(source, {expr: 'sum(', range: true})
  assert.deepEqual([status, errorType, /parse error/.test(error)], ['error', 'bad_data', true])
  assert.match((await panel(source, {expr: 'quantile(2, vector(1))', range: true}))[0].warnings[0], /should be between 0 and 1/)
})

test('"Save & test" succeeds', async () => {
  const health = await fetch(`${base}/api/v1/query`, {method: 'POST', body: new URLSearchParams({query: '1+1', time: '4'})})
  assert.deepEqual((await health.json()).data, {resultType: 'scalar', result: [4, '2']})
  assert.match((await (await fetch(`${base}/api/v1/status/buildinfo`)).json()).data.version, /^3\.\d+\.\d+$/)
})

// So that a new call in a later version of the library fails this file. `/suggestions` is not one: Grafana's server turns it into the label calls.
test('the tests above have made every call that the library has', () => {
  const sources = dirname(require.resolve('@grafana/prometheus'))
  const files = fs.readdirSync(sources, {recursive: true}).filter(name => name.endsWith('.cjs'))
  const library = files.map(name => fs.readFileSync(`${sources}/${name}`, 'utf8')).join()
  const paths = new Set(library.match(/api\/v1\/\w+/g))
  assert(paths.size >= 9, [...paths].join())
  const answered = new Set(calls.filter(({status}) => status === 200).map(({path}) => path.split('/').slice(1, 4).join('/')))
  assert.deepEqual([...paths].filter(path => !answered.has(path)), [])
})

test('switches nothing off while there is no majority', async () => {
  await Promise.all(nodes.slice(1).map(node => node.kill('SIGKILL') && once(node, 'exit')))
  await until('the majority to be missed', async () => (await fetch(`${base}/api/v1/labels`)).status === 503)
  const source = dataSource(base, {enableSearchApi: true})
  await assert.rejects(source.languageProvider.queryLabelKeys(lastHour()))
  assert.equal(source.languageProvider.hasSearchSupport(), true)
  assert.equal(await source.areExemplarsAvailable(), true)
})
