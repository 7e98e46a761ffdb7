// Grafana's own Prometheus data source (`@grafana/prometheus`) asks three nodes what its editors, variables and filters need.
// TERN names the binary. Run by `make grafana-test`.

const assert = require('node:assert/strict')
const {spawn} = require('node:child_process')
const {once} = require('node:events')
const fs = require('node:fs')
const net = require('node:net')
const os = require('node:os')
const {after, before, test} = require('node:test')
const {setTimeout: pause} = require('node:timers/promises')

const {calls, dataSource} = require('./browser.cjs')
const {dateTime} = require('@grafana/data')

const folder = fs.mkdtempSync(`${os.tmpdir()}/tern-grafana-`)
const pods = Array.from({length: 3000}, (_, number) => `checkout-${number}-7d9f8b6c5d-abcde.prod`)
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
  fs.writeFileSync(`${folder}/rules.yml`, 'groups: [{name: g, rules: [{record: "job:jobs:rate5m", expr: "rate(jobs_total[5m])"}]}]')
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
  assert.equal(source.ruleMappings['job:jobs:rate5m'][0].query, 'rate(jobs_total[5m])')
  assert.equal(await source.areExemplarsAvailable(), true)
})

const WAYS = {'the label calls': {}, GET: {httpMethod: 'GET'}, 'the series call': {seriesEndpoint: true}, 'the search API': {enableSearchApi: true}}
for (const [way, settings] of Object.entries(WAYS)) {
  test(`editors, variables and filters by ${way}`, async () => {
    calls.length = 0
    const source = dataSource(base, settings)
    const [editor, range] = [source.languageProvider, lastHour()]
    await editor.start(range)
    assert.deepEqual(editor.retrieveMetrics().toSorted(), ['http.requests', 'jobs_total', 'latency_bucket', 'pod_up'])
    assert.deepEqual(editor.retrieveHistogramMetrics(), ['latency_bucket'])
    assert.deepEqual(editor.retrieveMetricsMetadata().jobs_total, {type: 'counter', help: 'Jobs done.', unit: ''})
    assert((await editor.queryLabelKeys(range, '{__name__="jobs_total"}')).includes('app.kubernetes.io/name'))
    assert.deepEqual(await editor.queryLabelValues(range, 'job', '{"http.requests"}'), ['api'])

    const variable = async query => (await source.metricFindQuery(query, {range})).map(({text}) => text).toSorted()
    assert.deepEqual(await variable('label_values(jobs_total, job)'), ['api', 'db'])
    assert.deepEqual(await variable('label_values(app.kubernetes.io/name)'), ['shop'])
    assert.equal((await variable('label_values(pod_up, pod)')).length, pods.length)
    assert.deepEqual(await variable('metrics(jobs.*)'), ['jobs_total'])
    assert((await variable('label_names(latency)')).includes('le'))
    assert.match((await variable('query_result(sum(last_over_time(jobs_total[$__range])))'))[0], /^\{\} 7 \d+$/)
    assert.deepEqual(await variable('jobs_total{job="db"}'), ['jobs_total{job="db"}'])

    const filters = [{key: 'job', operator: '=', value: 'api'}]
    assert((await source.getTagKeys({filters, timeRange: range})).some(({text}) => text === 'le'))
    assert.deepEqual(await source.getTagValues({key: 'le', filters, timeRange: range}), [{value: '+Inf', text: '+Inf'}])
    assert.deepEqual(calls.filter(({status}) => status !== 200), [])
    assert.equal(calls.some(({path}) => path.includes('/search/')), settings.enableSearchApi === true)
  })
}

test('searches with a typing error, and gets metadata', async () => {
  const search = dataSource(base, {enableSearchApi: true}).languageProvider.getSearchApiClient()
  const {results} = await search.searchMetricNames(lastHour(), 'jobs totl', {includeMetadata: true})
  assert.deepEqual([results[0].name, results[0].type], ['jobs_total', 'counter'])
})

// Grafana's server sends a panel's query; the library writes it.
test('queries of panels, with "All" over thousands of pods and with ad hoc filters', async () => {
  const source = dataSource(base, {}, {pod: pods})
  async function panel(expr, filters) {
    const body = new URLSearchParams({query: source.applyTemplateVariables({refId: 'A', expr}, {}, filters).expr})
    const answer = await (await fetch(`${base}/api/v1/query`, {method: 'POST', body})).json()
    return answer.error ?? answer.data.result[0].value[1]
  }
  assert.equal(await panel('sum(last_over_time(pod_up{pod=~"$pod"}[1h]))', []), '3000')
  assert.equal(await panel('sum(last_over_time(jobs_total[1h]))', [{key: 'app.kubernetes.io/name', operator: '=', value: 'shop'}]), '3')
})

test('switches nothing off while there is no majority', async () => {
  await Promise.all(nodes.slice(1).map(node => node.kill('SIGKILL') && once(node, 'exit')))
  await until('the majority to be missed', async () => (await fetch(`${base}/api/v1/labels`)).status === 503)
  const source = dataSource(base, {enableSearchApi: true})
  await assert.rejects(source.languageProvider.queryLabelKeys(lastHour()))
  assert.equal(source.languageProvider.hasSearchSupport(), true)
  assert.equal(await source.areExemplarsAvailable(), true)
})
