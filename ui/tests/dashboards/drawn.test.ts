// Every panel in a folder of dashboards is drawn or says in its place why not: ui/dist in Chromium, in front of a server that invents its answers.
import {readFileSync} from 'node:fs'
import {type IncomingMessage, createServer} from 'node:http'
import type {AddressInfo} from 'node:net'
import {join} from 'node:path'
import {text as bodyOf} from 'node:stream/consumers'

import {parser} from '@prometheus-io/lezer-promql'
import {expect, test} from 'vitest'

import {launch} from '../browser.ts'
import {dashboards, invented} from './invented.ts'

const DIST = join(import.meta.dirname, '../../dist')
const DRAWN = '.uplot, .values li, table, .prose'

/** What the API answers; undefined where it has nothing. Throws for a query that is no PromQL. */
async function answerOf(request: IncomingMessage, all: Map<string, string>): Promise<unknown> {
  const {pathname, search} = new URL(request.url!, 'http://host')
  const fields = Object.fromEntries(new URLSearchParams(`${search}&${await bodyOf(request)}`))
  const [, route, name] = /^\/api\/v1\/(\w+)\/?(?:dashboard\/)?([^/]*)/.exec(pathname) ?? []
  if (route === 'saved') return {value: all.get(decodeURIComponent(name))}
  if (route === 'label') return [`${name}-0`, `${name}-1`]
  if (route !== 'query' && route !== 'query_range') return ['labels', 'series'].includes(route) ? [] : undefined
  parser.parse(fields.query).iterate({enter: ({type}) => { if (type.isError) throw new Error('This is no PromQL.') }})
  if (fields.limit === '1') return {result: []}
  const grid = {start: Number(fields.start ?? fields.time), end: Number(fields.end ?? fields.time), step: Number(fields.step ?? 1)}
  return {result: invented(fields.query, '', grid).map(({metric, values}) => route === 'query' ? {metric, value: [grid.end, String(values[0])]}
    : {metric, start: grid.start, column: values.map(value => Number.isNaN(value) ? 'NaN' : value)})}
}

function serverOf(all: Map<string, string>) {
  return createServer(async (request, response) => {
    const asset = /^\/ui\/assets\/([\w.-]+\.(js|css))$/.exec(request.url!)
    if (asset) {
      const headers = {'content-type': asset[2] === 'js' ? 'text/javascript' : 'text/css', 'content-encoding': 'gzip', 'cache-control': 'max-age=3600'}
      return response.writeHead(200, headers).end(readFileSync(join(DIST, `${asset[1]}.gz`)))
    }
    if (request.url!.startsWith('/ui/dashboards')) {
      return response.writeHead(200, {'content-type': 'text/html'}).end(readFileSync(join(DIST, 'index.html'), 'utf8').replace('<!--head-->', '<base href="/ui/">'))
    }
    const answer = await answerOf(request, all).then(data => data ? {status: 'success', data} : {error: 'Not here.'}, error => ({error: error.message}))
    response.writeHead('error' in answer ? 400 : 200, {'content-type': 'application/json'}).end(JSON.stringify(answer))
  })
}

test('every panel is drawn or says why not', async () => {
  const all = new Map(dashboards())
  const server = serverOf(all)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const browser = await launch()
  const page = await browser.newPage({viewport: {width: 480, height: 400}})
  const [counts, faults] = [new Map<string, number>(), [] as string[]]
  page.on('pageerror', error => faults.push(`${page.url()}: ${error.stack}`))
  // Every panel counts as being on the screen, also in a folded row.
  await page.addInitScript(() => {
    Object.assign(window, {IntersectionObserver: class { constructor(private tell: (entries: object[]) => void) {} observe() { this.tell([{isIntersecting: true}]) } disconnect() {} }})
  })
  await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/ui/dashboards`)
  for (const name of all.keys()) {
    await page.evaluate(async name => {
      document.querySelectorAll('.board').forEach(board => board.classList.add('before'))
      history.replaceState(null, '', `/ui/dashboards/${encodeURIComponent(name)}?t=1700000040..1700000940`)
      dispatchEvent(new PopStateEvent('popstate'))
    }, name)
    const states = await page.waitForFunction(drawn => {
      const states = [...document.querySelectorAll('.board:not(.before) .board-panel')]
        .map(panel => panel.querySelector(drawn) ? 'drawn' : [...panel.children].findLast(child => !child.matches('h3, .remark'))?.textContent)
      return states.length > 0 && states.every(state => state && state !== '…') && states as string[]
    }, DRAWN, {polling: 50, timeout: 120_000}).then(handle => handle.jsonValue(), () => false as const)
    if (!states) faults.push(`${name}: a panel stays empty`)
    for (const state of states || []) counts.set(state, (counts.get(state) ?? 0) + 1)
  }
  await browser.close()
  server.close()
  console.log([...counts].sort((one, other) => other[1] - one[1]).map(([state, count]) => `${String(count).padStart(6)} ${state}`).join('\n'))
  expect(faults).toEqual([])
})
