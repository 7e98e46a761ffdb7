// Checks 21-27 of the design: alerts with their way, silences, routes, targets, against three nodes that run rules, the alert manager and
// scraping.
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {once} from 'node:events'
import {type Server, createServer} from 'node:http'
import type {AddressInfo} from 'node:net'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import type {Browser, Page} from 'playwright-core'
import {afterAll, beforeAll, expect, test} from 'vitest'

import {accessibility, launch, open, shot} from './browser.ts'
import {Cluster, until} from './cluster.ts'

const folder = mkdtempSync(join(tmpdir(), 'tern-ui-alerts-'))
let cluster: Cluster
let browser: Browser
let hook: Server
/** Keeps the alerts firing. */
let writer: NodeJS.Timeout
const told: string[] = []
/** By instance; above 5 is wrong. */
const load: Record<string, number> = {a: 9, b: 9, c: 1}

beforeAll(async () => {
  hook = createServer((incoming, outgoing) => {
    let body = ''
    incoming.on('data', part => { body += part }).on('end', () => {
      told.push(...JSON.parse(body).alerts.map((alert: {status: string, labels: {instance: string}}) => `${alert.status} ${alert.labels.instance}`))
      outgoing.end()
    })
  }).listen(0, '127.0.0.1')
  await once(hook, 'listening')
  const config = join(folder, 'alertmanager.yml')
  const address = `http://127.0.0.1:${(hook.address() as AddressInfo).port}/`
  writeFileSync(config, `route: {receiver: chat, group_by: [alertname], group_wait: 1s, group_interval: 2s, repeat_interval: 1h,
  routes: [{receiver: phone, matchers: ['instance="a"'], continue: true}, {receiver: db, matchers: ['team="db"']}]}
receivers: [{name: chat, webhook_configs: [{url: '${address}'}]}, {name: phone, webhook_configs: [{url: '${address}'}]}, {name: db}]\n`)
  cluster = await Cluster.start(3, ['--alertmanager-config-file', config, '--scrape', '127.0.0.1:9,127.0.0.1:1'])
  browser = await launch()
  const write = () => cluster.post('/ingest/metrics', JSON.stringify(Object.entries(load).map(([instance, value]) => ({name: 'load', labels: {instance}, value}))), 'application/json')
  await write()
  writer = setInterval(() => write().catch(() => {}), 1000)
  await cluster.post('/alerts/rules', JSON.stringify({name: 'Overload', expr: 'load', threshold: 5}), 'application/json')
  await until('people are told', 90, async () => told.includes('firing a') && told.includes('firing b'))
})
afterAll(async () => {
  clearInterval(writer)
  await browser?.close()
  await cluster?.stop()
  hook?.close()
  rmSync(folder, {recursive: true, force: true})
})

const ui = (path: string) => `http://${cluster.balancer}/ui/${path}`
const row = (page: Page, instance: string) => page.locator('.alerts li[data-row]', {hasText: `instance="${instance}"`}).first()

/** Of the page about the alert of instance a. */
async function notifications(address: string): Promise<string[]> {
  const {page, isClean} = await open(browser, address, {}, [/50[234]/])
  await page.locator('.told tbody tr').first().waitFor()
  const texts = await page.locator('.told tbody tr').allTextContents()
  isClean()
  await page.context().close()
  return texts
}

test('21 and 22: the way of an alert is known to every node, also after the one that told people is gone', async () => {
  const {page, isClean} = await open(browser, ui('alerts'))
  await row(page, 'a').getByRole('link').click()
  await page.locator('.told tbody tr').first().waitFor()
  const text = (await page.locator('main').textContent())!
  for (const part of ['load', '> 5', 'delivered', 'phone', 'chat', '{instance="a"}', 'Next: ']) expect(text).toContain(part)
  await page.locator('.uplot').waitFor()
  await shot(page, 'alert')
  expect(await accessibility(page)).toEqual([])
  const {pathname} = new URL(page.url())
  isClean()
  await page.context().close()

  const {groups} = await cluster.get('/api/v1/status/cluster')
  const leader = groups.find((group: {group: number}) => group.group === 0).leader as number
  const before = await notifications(`http://${cluster.balancer}${pathname}`)
  await cluster.kill(leader)
  const others = cluster.nodes.filter(node => node.id !== leader)
  await until('another node runs the alert manager', 30, async () => (await fetch(`http://${others[0].http}/api/v2/alerts`)).ok)
  for (const node of others) expect((await notifications(`http://${node.http}${pathname}`)).slice(-before.length)).toEqual(before)
  cluster.run(leader)
  await cluster.ready(leader)
})

test('24: the preview of a silence lists what it will mute', async () => {
  const {page, isClean} = await open(browser, ui('alerts?tab=silences'))
  await page.getByRole('button', {name: 'New silence'}).click()
  await page.getByLabel('Alerts with').fill('instance=~"a|c"')
  await page.getByLabel('Name', {exact: true}).fill('test')
  await page.getByText(/notifications? would not have been sent/).waitFor()
  const previewed = await page.locator('[data-muted]').evaluateAll(items => items.map(item => item.getAttribute('data-muted')))
  expect(previewed).toHaveLength(1)
  await shot(page, 'silence')
  await page.getByRole('button', {name: 'Silence', exact: true}).click()
  await page.locator('dialog').waitFor({state: 'detached'})
  const alerts = await (await fetch(`http://${cluster.balancer}/api/v2/alerts`)).json()
  const muted = alerts.filter((alert: {status: {silencedBy: string[]}}) => alert.status.silencedBy.length)
  expect(muted.map((alert: {fingerprint: string}) => alert.fingerprint)).toEqual(previewed)
  isClean()
  await page.context().close()
})

test('a change of a rule or a silence keeps what was not touched', async () => {
  const silences = async () => await (await fetch(`http://${cluster.balancer}/api/v2/silences`)).json() as {id: string, comment: string, endsAt: string}[]
  const day = (count: number) => new Date(Date.now() + count * 86400e3).toISOString()
  const planned = {matchers: [{name: 'team', value: 'none', isRegex: false}], startsAt: day(2), endsAt: day(6), createdBy: 'test', comment: 'planed'}
  await cluster.post('/api/v2/silences', JSON.stringify(planned), 'application/json')
  const {page, isClean} = await open(browser, ui('alerts?tab=silences'))
  const change = async (row: string, field: string, text: string) => {
    await page.locator('tr', {hasText: row}).getByRole('button', {name: 'Change'}).click()
    await page.getByLabel(field).fill(text)
    await page.getByRole('button', {name: 'Save', exact: true}).click()
    await page.locator('dialog').waitFor({state: 'detached'})
  }
  await change('planed', 'Comment', 'planned')
  expect((await silences()).find(({comment}) => comment === 'planned')?.endsAt).toBe(planned.endsAt)
  await cluster.post('/alerts/rules', JSON.stringify({name: 'Never', expr: 'load', threshold: 99}), 'application/json')
  await page.goto(ui('alerts?tab=rules'))
  await change('Never', 'Summary', 'It cannot be')
  const {rules} = await (await fetch(`http://${cluster.balancer}/alerts/rules`)).json()
  expect(rules.find(({name}: {name: string}) => name === 'Never')).toSatisfy(rule => rule.annotations.summary === 'It cannot be' && !rule.for)
  isClean()
  await page.context().close()
})

test('without an answer of the alert manager, no page gives an all-clear', async () => {
  const {page} = await open(browser, ui('cluster?f=instance%3D%22c%22'))
  await page.route('**/api/v2/alerts/groups', route => route.fulfill({status: 500, json: 'out of order'}))
  await page.getByRole('link', {name: 'Now', exact: true}).click()
  await page.getByRole('heading', {name: /the alerts cannot be read/}).waitFor()
  await page.getByRole('link', {name: 'Alerts', exact: true}).click()
  await page.getByText('out of order').waitFor()
  expect(await page.getByText('No alerts fire').count()).toBe(0)
  await page.unrouteAll()
  await page.getByText('No alerts fire').waitFor()
  await page.context().close()
})

test('a slow alert manager is not asked again before it has answered', async () => {
  const {page} = await open(browser, ui('cluster'))
  await page.clock.install()
  await page.route('**/ui/changes', () => {})
  await page.route('**/api/v2/alerts/groups', route => route.fulfill({status: 500, json: 'out of order'}))
  await page.goto(ui('alerts'))
  await page.getByText('out of order').waitFor()
  await page.evaluate(() => {
    const fetchNow = window.fetch
    window.fetch = (address, options) => {
      if (!String(address).includes('alerts/groups')) return fetchNow(address, options)
      document.body.dataset.asked = String(Number(document.body.dataset.asked ?? 0) + 1)
      return new Promise(() => {})
    }
  })
  await page.clock.runFor(20_000)
  expect(await page.locator('body').getAttribute('data-asked')).toBe('1')
  await page.context().close()
})

test('26: Routes names the receivers of an alert', async () => {
  const {page, isClean} = await open(browser, ui('alerts?tab=routes'))
  const field = page.getByLabel(/^Where would/)
  for (const [labels, receivers] of [['instance="a"', 'phone'], ['instance="a"\nteam="db"', 'phone, db'], ['instance="z"', 'chat']]) {
    await field.fill(labels)
    expect(await page.locator('.receivers').textContent()).toBe(receivers)
  }
  await shot(page, 'routes')
  isClean()
  await page.context().close()
})

test('27: a failing target stands first, with its reason, its node and its relabelling', async () => {
  const {page, isClean} = await open(browser, ui('targets'))
  const first = page.locator('.cards tbody tr').first()
  await first.getByText('nothing listens at this address').waitFor({timeout: 90_000})
  expect(await first.textContent()).toMatch(/node \d/)
  await first.getByRole('button', {name: 'Relabelling'}).click()
  await page.locator('.steps li').first().waitFor()
  await shot(page, 'targets')
  isClean()
  await page.context().close()
})

test.for(['', 'alerts', 'alerts?tab=rules', 'alerts?tab=silences', 'alerts?tab=routes', 'targets'])('20: the page “%s” is clean, in light and dark', async path => {
  const {page, isClean} = await open(browser, ui(path))
  await page.locator('main .panel').first().waitFor()
  expect(await accessibility(page)).toEqual([])
  isClean()
  await page.context().close()
})

test('25: "Would have fired" names the alerts that did fire, and when', async () => {
  const {episodes} = await cluster.get('/api/v1/alerts/history')
  const real = episodes.map((episode: {labels: {instance: string}, startsAt: string}) => [`instance="${episode.labels.instance}"`, Date.parse(episode.startsAt)])
  const {page, isClean} = await open(browser, ui(`explore?${new URLSearchParams({q: 'load', th: '>5'})}`))
  await page.getByLabel('for', {exact: true}).fill('')
  const found = page.locator('.fired li')
  // It looks at whole minutes, and the first one may not be over yet.
  await until('a minute is over', 90, async () => {
    if (await page.getByText('Would not have fired').count()) {
      await page.reload()
      await page.getByLabel('for', {exact: true}).fill('')
    }
    return await found.count() > 0
  })
  const tested = await found.evaluateAll(items => items.map(item => [item.querySelector('.mono')!.textContent!, Number(item.getAttribute('data-start'))] as const))
  expect(tested.map(([labels]) => labels.replace(/^load\{|\}$/g, '')).sort()).toEqual(real.map(([labels]: [string]) => labels).sort())
  for (const [labels, startMs] of tested) {
    const [, begunMs] = real.find(([name]: [string]) => labels.includes(name))
    expect(Math.abs(startMs - begunMs), labels).toBeLessThanOrEqual(2 * 60_000)
  }
  await shot(page, 'fired')
  isClean()
  await page.context().close()
})

test('23: two keys acknowledge an alert on a small screen, others see it at once, and it ends with the alert', async () => {
  const one = await open(browser, ui(''), {viewport: {width: 360, height: 640}})
  const other = await open(browser, ui('alerts'))
  // Of the two alerts that fire, one is silenced by now.
  await Promise.all([row(one.page, 'b').waitFor(), row(other.page, 'b').waitFor()])
  await one.page.keyboard.press('j')
  await one.page.keyboard.press('a')
  const start = Date.now()
  await other.page.getByText('somebody has it').waitFor()
  console.log(`seen by others after ${Date.now() - start} ms`)
  await one.page.getByText('1 alert is acknowledged').waitFor()
  await shot(one.page, 'acknowledged')
  load.b = 1
  await until('the acknowledgement has ended', 90, async () => {
    const silences = await (await fetch(`http://${cluster.balancer}/api/v2/silences`)).json()
    return silences.some((silence: {comment: string, status: {state: string}}) => silence.comment === 'Acknowledged' && silence.status.state === 'expired')
  })
  one.isClean()
  other.isClean()
  await Promise.all([one, other].map(({page}) => page.context().close()))
})
