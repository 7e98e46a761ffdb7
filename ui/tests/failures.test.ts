// Checks 1, 13, 14, 15 and 19: a new cluster, long queries, nodes that are killed, a proxy with a path.
import {spawn} from 'node:child_process'
import {once} from 'node:events'
import {createServer, request} from 'node:http'
import type {AddressInfo} from 'node:net'

import type {Browser} from 'playwright-core'
import {afterAll, beforeAll, expect, test} from 'vitest'

import {EVERY_PAGE, launch, open, shot} from './browser.ts'
import {Cluster, until} from './cluster.ts'
import {load, times} from './data.ts'

let cluster: Cluster
let browser: Browser

beforeAll(async () => {
  cluster = await Cluster.start()
  browser = await launch()
})
afterAll(async () => {
  await browser?.close()
  await cluster?.stop()
})

test('1: a new cluster shows how to begin, and goes on when that was done', async () => {
  const {page, isClean} = await open(browser, `http://${cluster.balancer}/`)
  await page.getByRole('heading', {name: 'No samples yet'}).waitFor()
  expect(await page.locator('figure').count()).toBe(3)
  await shot(page, 'first')
  const command = (await page.locator('figure pre').first().textContent())!
  const shell = spawn('bash', ['-c', command])
  expect((await once(shell, 'exit'))[0]).toBe(0)
  await page.getByRole('button', {name: /^first_steps_total/}).waitFor()
  isClean()
  await page.context().close()
})

test('the first view names who loses samples', async () => {
  await fetch(`http://${cluster.balancer}/api/v1/import/prometheus`, {method: 'POST', headers: {'user-agent': 'old clock'}, body: 'ancient 4 1000\n'})
  const {page, isClean} = await open(browser, `http://${cluster.balancer}/`)
  const entry = page.locator('section', {has: page.getByRole('heading', {name: 'Refused'})}).getByRole('listitem')
  expect(await entry.textContent()).toMatch(/too old.*old clock.*1 sample,.*Check the clock.*ancient\{\} 4/)
  isClean()
  await page.context().close()
})

test('19: behind a proxy with a path every page opens', async () => {
  // As nginx does with `location /p8s/foo/ { proxy_pass http://…/; }`.
  const proxy = createServer((incoming, outgoing) => {
    const [host, port] = cluster.balancer.split(':')
    const path = incoming.url!.replace(/^\/p8s\/foo/, '') || '/'
    const passed = request({host, port, path, method: incoming.method, headers: incoming.headers}, answer => {
      outgoing.writeHead(answer.statusCode!, answer.headers)
      answer.pipe(outgoing)
    })
    incoming.pipe(passed)
  }).listen(0, '127.0.0.1')
  await once(proxy, 'listening')
  const root = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/p8s/foo/`
  const {page, isClean} = await open(browser, root)
  for (const [path, heading] of EVERY_PAGE) {
    await page.goto(`${root}${path}`)
    await page.getByRole('heading', {name: heading, level: 1}).waitFor({state: 'attached'})
  }
  isClean()
  await page.context().close()
  proxy.closeAllConnections()
  proxy.close()
})

test('a hidden page asks for nothing', async () => {
  const page = await browser.newPage()
  await page.clock.install()
  await page.goto(`http://${cluster.balancer}/ui/`)
  await page.getByText('3 of 3 nodes').first().waitFor()
  let asked = 0
  page.on('request', () => asked++)
  const minutes = async () => {
    asked = 0
    await page.clock.runFor(120_000)
    await page.evaluate(() => new Promise(resolve => requestIdleCallback(resolve)))
    return asked
  }
  expect(await minutes()).toBeGreaterThan(0)
  await page.evaluate(() => {
    Object.defineProperty(document, 'hidden', {value: true})
    document.dispatchEvent(new Event('visibilitychange'))
  })
  await until('what it had begun has ended, and two minutes pass in silence', 60, async () => await minutes() === 0)
  await page.close()
})

test('14 and 15: the bar tells of a lost node, and an answer without a majority is marked until it has one', async () => {
  const range = await load(cluster)
  const address = `http://${cluster.balancer}/ui/explore?q=${encodeURIComponent('sum(rate(http_requests_total[5m]))')}&t=${range.start}..${range.end}`
  // The browser reports each 503 and each answer that broke off with its node, which the page asks for again.
  const {page, isClean} = await open(browser, address, {}, [/503|502|504|ERR_INCOMPLETE_CHUNKED_ENCODING|ERR_EMPTY_RESPONSE/])
  await page.locator('.legend tbody tr').first().waitFor()

  const killed = Date.now()
  await cluster.kill(3)
  await page.getByText('2 of 3 nodes').waitFor({timeout: 8000})
  console.log(`the bar knew after ${Date.now() - killed} ms`)
  await page.locator('.cm-content').click()
  await page.keyboard.press('Enter')
  await page.getByText('everything acknowledged').waitFor()
  await shot(page, 'one-lost')

  await cluster.kill(2)
  const alone = Date.now()
  await page.locator('.cm-content').click()
  await page.keyboard.press('Enter')
  await page.getByText('No majority: newest samples may be missing').waitFor()
  console.log(`marked after ${Date.now() - alone} ms`)
  expect(await page.locator('.legend tbody tr').count()).toBe(1)
  await shot(page, 'no-majority')

  cluster.run(2)
  cluster.run(3)
  await page.getByText('everything acknowledged').waitFor({timeout: 60_000})
  await page.getByText('3 of 3 nodes').waitFor({timeout: 20_000})
  isClean()
  await page.context().close()
})

test('the first page names lost nodes with the cure, and keeps its graphs without a majority', async () => {
  const {page} = await open(browser, `http://${cluster.balancer}/ui/?f=job%3D%22api%22`)
  await page.locator('.tile .uplot').first().waitFor()
  await cluster.kill(3)
  await page.getByText('tern admin replace 3 NEW').waitFor()
  await cluster.kill(2)
  await page.getByText(/Most nodes do not answer.*tern recover/).waitFor()
  await page.getByRole('heading', {name: /^Needs attention: 2 Tern nodes do not answer/}).waitFor()
  await page.keyboard.press('r')
  await page.locator('.tile', {hasText: 'incomplete'}).locator('.uplot').first().waitFor()
  await shot(page, 'overview-no-majority')
  await page.context().close()
  cluster.run(2)
  cluster.run(3)
  await Promise.all([1, 2, 3].map(id => cluster.ready(id)))
})

test('13: a long query tells its progress, and Esc ends it on all nodes', async () => {
  const {start, end} = times()
  const {page} = await open(browser, `http://${cluster.balancer}/ui/explore?t=${start}..${end}`)
  // Each part takes one to three seconds of a free core, so that together they outlast the test on any machine.
  const parts = Array.from({length: 40}, (_, at) => `sum(quantile_over_time(0.${at + 10}, sum by (instance, path) (rate(http_requests_total[5m]))[2h:1s]))`)
  await page.locator('.cm-content').fill(parts.join(' + '))
  await page.keyboard.press('Enter')
  await page.getByRole('button', {name: 'Stop'}).waitFor()
  const status = page.getByRole('status').filter({hasText: / of \d+ series/})
  const read = async () => parseInt((await status.textContent())!)
  const before = await read()
  await until('more series have been read', 60, async () => await read() > before)
  await shot(page, 'running')
  const stopped = Date.now()
  await page.keyboard.press('Escape')
  await until('no node works on it any more', 10, async () => {
    const lists = await Promise.all(cluster.nodes.map(node => cluster.get('/api/v1/status/active_queries', {}, node.http)))
    return lists.flat().length === 0
  })
  console.log(`ended on all nodes after ${Date.now() - stopped} ms`)
  await page.context().close()
})
