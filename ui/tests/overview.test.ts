// The graphs of the first page, the boards of jobs, and "What changed?" for the whole system, against one node.
import type {Browser, Page} from 'playwright-core'
import {afterAll, beforeAll, expect, test} from 'vitest'

import {PROGRAMS, recognise} from '../src/programs/boards.ts'
import {metricsIn} from '../src/programs/define.ts'
import {RUNTIMES} from '../src/programs/runtimes.ts'
import {accessibility, launch, open, shot} from './browser.ts'
import {Cluster} from './cluster.ts'

const STEP = 15
const end = Math.floor(Date.now() / 60_000) * 60 - 60
const [start, fault] = [end - 1800, end - 300]

/** By series, its value at a time. */
type Series = Record<string, number | ((time: number) => number)>

/** A counter that grows by `before` a second, and by `after` from the fault on. */
const counter = (before: number, after = before) => (time: number) => 1000 + (time - start) * before + Math.max(0, time - fault) * (after - before)
const all = (names: string, value: Series[string]) => Object.fromEntries(names.split(' ').map(name => [name, value]))

const DISK = '{device="sda",mountpoint="/",fstype="ext4"}'
/** Its processor becomes busy, and its inodes are nearly used up. */
const MACHINE: Series = {
  'node_cpu_seconds_total{cpu="0",mode="idle"}': counter(0.9, 0.02), 'node_cpu_seconds_total{cpu="0",mode="user"}': counter(0.1, 0.98),
  node_load1: time => time < fault ? 0.2 : 4, node_memory_MemTotal_bytes: 8e9, node_memory_MemAvailable_bytes: 6e9, node_procs_running: 2,
  ...all(`node_filesystem_size_bytes${DISK} node_filesystem_files${DISK}`, 1000), ...all(`node_filesystem_free_bytes${DISK} node_filesystem_avail_bytes${DISK}`, 600),
  [`node_filesystem_readonly${DISK}`]: 0, [`node_filesystem_files_free${DISK}`]: 10, node_nf_conntrack_entries: 1, node_nf_conntrack_entries_limit: 100,
  ...all('node_disk_io_time_seconds_total{device="sda"} node_pressure_cpu_waiting_seconds_total node_netstat_Tcp_RetransSegs node_vmstat_pgmajfault', counter(0.05)),
  ...all('node_disk_read_bytes_total{device="sda"} node_network_receive_bytes_total{device="eth0"}', counter(5000)),
}

const SHOP: Series = {
  'shop_requests_total{code="200"}': counter(9), 'shop_requests_total{code="503"}': counter(1), 'shop_queue_length{queue="mail"}': time => 5 + time / STEP % 3, shop_workers: 8,
}

const POD = 'namespace="n",pod="p"'
/** With the labels that the documentation of cAdvisor and kube-state-metrics gives. */
const KUBERNETES: Series = {
  [`container_cpu_usage_seconds_total{${POD},image="i",name="1f3"}`]: counter(0.5), [`container_cpu_usage_seconds_total{${POD}}`]: counter(0.5),
  [`container_memory_working_set_bytes{${POD},image="i",name="1f3"}`]: 300, [`container_spec_memory_limit_bytes{${POD},image="i",name="1f3"}`]: 400,
  [`kube_pod_status_phase{${POD},phase="Running"}`]: 1, 'kube_pod_status_phase{namespace="n",pod="old",phase="Running"}': 0,
  [`kube_pod_container_resource_requests{${POD},resource="cpu"}`]: 1, 'kube_pod_container_resource_requests{namespace="n",pod="old",resource="cpu"}': 2,
  'kube_node_status_allocatable{node="a",resource="cpu"}': 4,
}

let cluster: Cluster
let browser: Browser

beforeAll(async () => {
  cluster = await Cluster.start(1)
  const lines = Object.entries({zoo: MACHINE, shop: SHOP, k8s: KUBERNETES}).flatMap(([job, series]) => Object.entries(series).map(([text, value]) => {
    const labels = Object.fromEntries([...text.matchAll(/(\w+)="([^"]*)"/g)].map(([, name, value]) => [name, value]))
    const times = Array.from({length: (end - start) / STEP + 1}, (_, at) => start + at * STEP)
    const values = times.map(time => typeof value === 'number' ? value : value(time))
    return JSON.stringify({metric: {__name__: text.split('{')[0], job, instance: `${job}-1`, ...labels}, timestamps: times.map(time => time * 1000), values})
  }))
  await cluster.post('/api/v1/import', lines.join('\n'))
  browser = await launch()
})
afterAll(async () => {
  await browser?.close()
  await cluster?.stop()
})

async function on(path: string, act: (page: Page) => Promise<void>): Promise<void> {
  const {page, isClean} = await open(browser, `http://${cluster.balancer}/ui/${path}`, {}, [/412/])
  await act(page)
  isClean()
  await page.context().close()
}

const RANGE = `t=${start}..${end}`
const tile = (page: Page, name: string) => page.getByRole('region', {name, exact: true})

test('a machine has twelve graphs without a click, and what is beyond a limit is marked', () => on(`?${RANGE}`, async page => {
  const machine = page.locator('.job').first()
  await machine.locator('.uplot').nth(12).waitFor()
  expect(await machine.getByRole('heading', {level: 2}).textContent()).toBe('zoo')
  const marked = await machine.locator('.tile[data-tone] h3').allTextContents()
  expect(marked).toEqual(['CPU busylast ■ 98 %, critical', 'Load per CPUlast ■ 4, critical', 'Inodes usedon / ■ 99 %, critical'])
  expect(await tile(page, 'CPU by mode').locator('h3 strong').textContent()).toBe('user 98 %')
  const heights = await machine.locator('.tile h3').evaluateAll(titles => titles.map(title => title.clientHeight))
  expect(Math.min(...heights), 'every title is visible').toBeGreaterThanOrEqual(20)
  await shot(page, 'overview')
  expect(await accessibility(page)).toEqual([])
  await tile(page, 'Memory used').getByRole('link').click()
  await page.getByRole('heading', {name: 'Explore', level: 1}).waitFor({state: 'attached'})
  await page.locator('.legend tbody tr', {hasText: '0.25'}).or(page.locator('.legend tbody tr', {hasText: '25 %'})).waitFor()
}))

test('in a long range a tile still has the newest value', () => on(`?t=${end - 30 * 86400}..${end}&f=job%3D%22zoo%22`, async page => {
  await page.getByRole('heading', {name: /^(Needs attention|No alert is firing, and)/}).waitFor()
  await expect.poll(() => tile(page, 'CPU busy').locator('h3').textContent(), {timeout: 30_000}).toBe('CPU busylast ■ 98 %, critical')
}))

test('a dashboard opens with its own range, and its variables follow the range and what is typed', async () => {
  const list = [{name: 'part', type: 'interval', query: '1m', auto: true, auto_count: 24, current: {value: '1m'}}, {name: 'word', type: 'textbox', query: 'idle'}]
  const board = {time: {from: 'now-24h', to: 'now'}, templating: {list}, panels: [
    {type: 'text', title: 'text', options: {content: '$part [$word]'}}, {type: 'stat', title: 'load', targets: [{expr: 'node_load1'}], gridPos: {x: 12, y: 0, w: 12, h: 8}},
  ]}
  await fetch(`http://${cluster.balancer}/api/v1/saved/dashboard/day`, {method: 'PUT', body: JSON.stringify(board)})
  await on('dashboards/day', async page => {
    const range = page.getByRole('button', {name: /^Range:/})
    const part = page.getByRole('combobox', {name: 'part'})
    await part.selectOption({label: 'auto'})
    await page.getByText('auto [idle]').waitFor()
    expect([await range.textContent(), await part.inputValue()]).toEqual(['Range: last 24 hours', '3600s'])
    expect(await page.getByRole('link', {name: 'load'}).getAttribute('href')).toContain('t=-24h')
    await range.click()
    await page.getByRole('button', {name: '1 hour', exact: true}).click()
    await expect.poll(() => part.inputValue(), {timeout: 30_000}).toBe('150s')
    await page.getByLabel('word').fill('')
    await page.keyboard.press('Enter')
    await page.getByText('auto []').waitFor()
    await page.goBack()
    await page.getByRole('link', {name: 'Targets'}).click()
    await page.getByRole('button', {name: 'Range: last hour'}).waitFor()
  })
})

test('on a narrow screen the search leads to the preferences', () => on(`?${RANGE}`, async page => {
  await page.setViewportSize({width: 360, height: 640})
  await page.getByRole('button', {name: 'Search'}).click()
  await page.getByRole('option', {name: 'Preferences'}).click()
  await page.getByRole('radio', {name: 'dark', exact: true}).check()
}))

test('on a phone the headline names what is too high below the screen, and leads to it', async () => {
  const {page, isClean} = await open(browser, `http://${cluster.balancer}/ui/?${RANGE}`, {viewport: {width: 390, height: 700}})
  await page.getByRole('heading', {name: 'Needs attention: 3 values are too high.'}).waitFor()
  const inodes = tile(page, 'Inodes used')
  expect((await inodes.boundingBox())!.y).toBeGreaterThan(1400)
  await page.getByRole('button', {name: 'Inodes used (on /): 99 % in job zoo'}).click()
  expect((await inodes.boundingBox())!.y).toBeLessThan(700)
  isClean()
  await page.context().close()
})

test('the headline says that nothing is too high once every graph with a warning level has answered', () => on(`?t=${start}..${fault}&f=job%3D%22k8s%22`, async page => {
  await page.getByRole('heading', {name: 'No alert is firing, and no graph on this page is above its warning level.'}).waitFor()
}))

test('a small job asks for many graphs in one request, at first and at a refresh', () => on('?f=job%3D%22zoo%22', async page => {
  await page.locator('.tile .uplot').nth(11).waitFor()
  const asked = await page.evaluate(() => performance.getEntriesByType('resource').map(({name}) => name))
  expect(asked.filter(url => url.includes('columns=') && !url.includes('query=')).length).toBeGreaterThan(0)
  const joined = page.waitForResponse(response => response.request().method() === 'POST')
  await page.keyboard.press('r')
  const {data} = await (await joined).json()
  expect(new Set(data.result.map((series: any) => series.metric.__query__)).size).toBeGreaterThan(1)
}))

test('an unknown program gets a board, which can be kept twice', () => on(`?${RANGE}&f=job%3D%22shop%22`, async page => {
  await tile(page, 'Requests: server errors').getByText('10 %').first().waitFor()
  expect(await page.locator('.tile h3 a').allTextContents()).toEqual(['Requests', 'Requests: server errors', 'Queue length', 'Workers'])
  await page.getByRole('link', {name: 'All graphs'}).click()
  for (const name of ['shop', 'shop%20(2)']) {
    await tile(page, 'Queue length').locator('.uplot').waitFor()
    await page.getByRole('button', {name: 'Keep as dashboard'}).click()
    await page.waitForURL(url => url.pathname.endsWith(`/dashboards/${name}`))
    await page.getByRole('button', {name: 'Keep as dashboard'}).waitFor({state: 'detached'})
    await tile(page, 'Queue length').locator('.uplot').waitFor()
    await page.goBack()
  }
}))

test('"What changed?" names the machine and what moved there, and nothing else', () => on(`?t=${fault}..${end}`, async page => {
  await page.getByRole('button', {name: 'What changed?'}).click()
  await page.getByText(/^3 of \d+ series moved/).waitFor()
  expect(await page.locator('.cause > h3 .label').allTextContents()).toEqual(['instance="zoo-1"', 'job="zoo"'])
  expect((await page.locator('.cause li').allTextContents()).find(text => text.startsWith('node_load1'))).toContain('rose from 0.2 to 4')
  await page.locator('.cause .uplot').nth(2).waitFor()
  await shot(page, 'moved')
  expect(await accessibility(page)).toEqual([])
}))

const instant = (query: string) => cluster.get('/api/v1/query', {query: query.replaceAll('$__rate_interval', '1m'), time: end})

test('the server takes every query of every known program', async () => {
  const expressions = [...PROGRAMS, ...RUNTIMES].flatMap(({charts}) => charts.flatMap(({lines}) => Object.values(lines).flat()))
  for (const expression of expressions) expect((await instant(expression.replaceAll('[]', '[1m]')))?.resultType, expression).toBe('vector')
  expect(new Set(expressions.flatMap(metricsIn)).size).toBeGreaterThan(200)
})

test('a pod is counted once, and only running pods request resources', async () => {
  const charts = recognise(Object.keys(KUBERNETES).map(text => text.split('{')[0]), 'job="k8s"').programs.flatMap(({charts}) => charts)
  const found = async (title: string) => {
    const {result} = await instant(String(Object.values(charts.find(chart => chart.title === title)!.lines)[0]))
    return result.map(({metric, value}: any) => [metric.container_name, Number(Number(value[1]).toFixed(6))])
  }
  expect(await found('CPU cores used')).toEqual([['p', 0.5]])
  expect(await found('Memory of limit')).toEqual([['p', 0.75]])
  expect(await found('Requested of allocatable')).toEqual([[undefined, 0.25]])
})
