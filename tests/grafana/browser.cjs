// What Grafana's libraries need to run in Node: a DOM, and the two services that Grafana's application gives them.
// Grafana's server is not on npm; `backend` stands in for it. It passes resource calls on unchanged, and makes the calls for a panel's
// queries that `pkg/promlib` of github.com/grafana/grafana-prometheus-datasource makes.

const {JSDOM} = require('jsdom')

const {window} = new JSDOM('<!doctype html>', {url: 'http://grafana.test/', pretendToBeVisual: true})
window.matchMedia = () => ({matches: false, addEventListener() {}, removeEventListener() {}, addListener() {}, removeListener() {}})
window.HTMLCanvasElement.prototype.getContext = () => ({})
Object.assign(globalThis, {window, Event: window.Event, CustomEvent: window.CustomEvent})
for (const name of Object.getOwnPropertyNames(window)) if (!(name in globalThis)) globalThis[name] = window[name]
for (const extension of ['.css', '.scss', '.svg']) require.extensions[extension] = () => {}

// The text editor's syntax colours, which only a bundler can load.
const colours = require.resolve('monaco-promql')
require.cache[colours] = {id: colours, loaded: true, exports: {promLanguageDefinition: {}}}

const {Observable, from} = require('rxjs')
const runtime = require('@grafana/runtime')

/** Every call that was made, as `{path, status}`; those for panels also have `answer`. */
const calls = []

function encoded(fields = {}) {
  const pairs = Object.entries(fields).flatMap(([name, values]) => [values].flat().map(value => [name, value]))
  return new URLSearchParams(pairs.filter(([, value]) => value !== undefined))
}

function backend(base, {httpMethod = 'POST', queryTimeout}) {
  async function send({url, method = 'GET', params, data}) {
    const path = url.replace(/^.*\/resources/, '')
    const response = await fetch(`${base}${path}?${encoded(params)}`, {method, body: method === 'POST' ? encoded(data) : undefined})
    calls.push({path, status: response.status})
    return response
  }
  /** Times are Unix seconds. The answers are kept in `calls` and not converted to frames: that is Go's part. */
  async function panel({queries, from, to}) {
    async function ask(path, fields) {
      const response = await send({url: path, method: httpMethod, [httpMethod === 'GET' ? 'params' : 'data']: fields})
      calls.at(-1).answer = await response.json()
    }
    for (const {expr: query, range, instant, exemplar, intervalMs} of queries) {
      const step = intervalMs / 1000
      const [start, end] = [from, to].map(ms => Math.floor(ms / intervalMs) * step)
      if (instant) await ask('/api/v1/query', {query, time: to / 1000, timeout: queryTimeout})
      if (range) await ask('/api/v1/query_range', {query, start, end, step, timeout: queryTimeout})
      if (exemplar) await ask('/api/v1/query_exemplars', {query, start, end})
    }
    return {status: 200, ok: true, data: {results: {}}}
  }
  async function whole(request) {
    if (request.url.includes('/ds/query')) return panel(request.data)
    const response = await send(request)
    const answer = {status: response.status, ok: response.ok, data: await response.json(), config: request}
    if (!response.ok) throw answer
    return answer
  }
  async function stream(request, subscriber) {
    const response = await send(request)
    const {status, statusText, ok, headers} = response
    for await (const data of response.body) subscriber.next({status, statusText, ok, headers, data})
    subscriber.next({status, statusText, ok, headers, data: undefined})
    subscriber.complete()
  }
  return {
    fetch: request => from(whole(request)),
    chunked: request => new Observable(subscriber => void stream(request, subscriber).catch(error => subscriber.error(error))),
  }
}

/** A data source as Grafana makes it. `variables` are those of a dashboard; a list is a selection of several values. */
function dataSource(base, jsonData = {}, variables = {}) {
  runtime.setBackendSrv(backend(base, jsonData))
  const replace = (text = '', scoped = {}, format = String) =>
    text.replace(/\$(\w+)/g, (whole, name) => {
      const value = variables[name] ?? scoped[name]?.value
      return value === undefined ? whole : format(value, {multi: Array.isArray(value)})
    })
  const templates = {replace, containsTemplate: text => text.includes('$'), getVariables: () => [], getAdhocFilters: () => []}
  runtime.setTemplateSrv(templates)
  const {PrometheusDatasource} = require('@grafana/prometheus')
  return new PrometheusDatasource({id: 1, uid: 'tern', type: 'prometheus', name: 'Tern', access: 'proxy', meta: {}, jsonData}, templates)
}

module.exports = {calls, dataSource}
