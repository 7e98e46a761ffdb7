// The budgets of time and memory, on the built page in front of three nodes: the first view after `make cluster`, first paint, editor,
// graphs, "What changed?", an idle page. Each is measured with this machine's processor, and slowed down to a phone's.
// (`ui/pack.ts` checks those of size.) Times are medians, and are judged only where nothing else keeps the processors busy: `make ui-budgets`.
import {execFileSync, spawn} from 'node:child_process'
import {once} from 'node:events'
import {mkdtempSync, rmSync} from 'node:fs'
import {cpus, tmpdir} from 'node:os'
import {join} from 'node:path'

import type {Browser, CDPSession, Page} from 'playwright-core'
import {afterAll, beforeAll, describe, expect, test} from 'vitest'

import {launch, open} from './browser.ts'
import {Cluster, TERN, until} from './cluster.ts'
import {loadMany, loadSystem} from './data.ts'

const ROUNDS = 9
/** Of all processors. */
const BUSY_MOST = 0.15

let cluster: Cluster
let browser: Browser
let range: Awaited<ReturnType<typeof loadMany>>

beforeAll(async () => { browser = await launch() })
afterAll(() => browser?.close())

interface Device {name: string, slowdown: number}
/**
 * For a mid-tier phone, Lighthouse slows a low-end desktop (benchmark index 1000 to 1500) by 2, and a high-end one by 4:
 * https://github.com/GoogleChrome/lighthouse/blob/main/docs/throttling.md#calibrating-the-cpu-slowdown. CI's machine has 1150; on a faster one set
 * `PHONE_SLOWDOWN=4`. On CI's machine 4 gives an index of 240, a low-tier phone by Chrome's DevTools, and the graph of 100 series misses its budgets by about a quarter.
 * The screen stays large, so that the phone has no less to draw.
 * Both have the same limits. The slowing keeps one processor busy, and each new window of Chromium 156 takes 0.8 s of another for its own pages.
 */
const DEVICES: Device[] = [{name: 'a computer', slowdown: 1}, {name: 'a phone', slowdown: Number(process.env.PHONE_SLOWDOWN ?? 2)}]

/** In a new browser profile, with nothing in its cache. */
async function newPage({slowdown}: Device): Promise<Page> {
  const context = await browser.newContext({viewport: {width: 1680, height: 900}})
  const page = await context.newPage()
  await (await context.newCDPSession(page)).send('Emulation.setCPUThrottlingRate', {rate: slowdown})
  await page.addInitScript(note)
  return page
}

/**
 * Opens an address and returns when the page first showed these, in ms since the navigation began. The page reports them on its console:
 * to ask it, Playwright would first compile its own script there, which takes a phone 80 ms.
 */
function seen(page: Page, address: string, ...names: string[]): Promise<Figures> {
  return new Promise((resolve, reject) => {
    const figures: Figures = {}
    page.on('console', message => {
      const [word, name, ms] = message.text().split(' ')
      if (word === 'seen') figures[name] = Number(ms)
      if (names.every(name => name in figures)) resolve(figures)
    })
    page.goto(address).catch(reject)
  })
}

const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))
const median = (values: number[]) => values.toSorted((one, other) => one - other)[Math.floor(values.length / 2)]
const explore = (q: string, t = `${range.start}..${range.end}`) => `http://${cluster.balancer}/ui/explore?${new URLSearchParams({q, t})}`

/** Whether others work on this machine, while the cluster and the browser rest. */
async function isBusy(): Promise<boolean> {
  const total = () => cpus().reduce(({idle, all}, {times}) => ({idle: idle + times.idle, all: all + Object.values(times).reduce((sum, ms) => sum + ms)}), {idle: 0, all: 0})
  const before = total()
  await pause(1000)
  const after = total()
  return 1 - (after.idle - before.idle) / (after.all - before.all) > BUSY_MOST
}

type Figures = Record<string, number>

/** Fails when a median is above its limit twice, each time on a machine that is calm before and after. */
async function holds(limits: Figures, measure: () => Promise<Figures>, count = ROUNDS): Promise<void> {
  for (let attempt = 0; ; attempt++) {
    let busy = await isBusy()
    const rounds: Figures[] = []
    for (let round = 0; round < count; round++) rounds.push(await measure())
    busy = await isBusy() || busy
    const medians = Object.keys(limits).map(name => [name, median(rounds.map(figures => figures[name]))] as const)
    const best = (name: string) => Math.min(...rounds.map(figures => figures[name])).toFixed(1)
    console.log([
      expect.getState().currentTestName,
      busy ? 'The machine is busy with other things, so this is not judged.' : '',
      ...medians.map(([name, value]) => `${name}: ${value.toFixed(1)} (best ${best(name)}), at most ${limits[name]}`),
    ].filter(line => line).join('\n'))
    const above = medians.filter(([name, value]) => value > limits[name])
    if (busy || !above.length) return
    if (attempt) throw new Error(`above the budget twice: ${above.map(([name]) => name).join(', ')}`)
  }
}

/** Runs before the page's own code: notes when each part is there, in ms since the navigation began. */
function note(): void {
  const seen = new Set<string>()
  // Each with the number of its elements. A tile has a value beside its title only when it has data.
  const wanted = {editor: ['.cm-content', 1], graph: ['.legend tbody tr', 1], machine: ['[aria-label="Job node"] .tile:has(h3 strong) .uplot', 12]} as const
  new MutationObserver(() => {
    for (const [name, [selector, count]] of Object.entries(wanted)) {
      if (seen.has(name) || document.querySelectorAll(selector).length < count) continue
      seen.add(name)
      // What was added now is on the screen after the next frame.
      requestAnimationFrame(() => setTimeout(() => console.debug(`seen ${name} ${performance.now()}`)))
    }
  }).observe(document, {childList: true, subtree: true})
}

/** Of the page's objects after a collection, in MB. */
async function heap(session: CDPSession): Promise<number> {
  await session.send('HeapProfiler.collectGarbage')
  await session.send('Performance.enable')
  const {metrics} = await session.send('Performance.getMetrics')
  return metrics.find(({name}) => name === 'JSHeapUsedSize')!.value / 1e6
}

/** From an action to the end of the frame that shows it, in ms. */
const frames = (page: Page, action: 'redraw' | 'point') => page.evaluate(async action => {
  const over = document.querySelector('.u-over')!
  const {left, top, width, height} = over.getBoundingClientRect()
  const took: number[] = []
  for (let at = 1; at <= 9; at++) {
    await new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve)))
    const start = performance.now()
    if (action === 'redraw') document.querySelector<HTMLElement>('[title="Key 0"]')!.click()
    else over.dispatchEvent(new MouseEvent('mousemove', {bubbles: true, clientX: left + width * at / 10, clientY: top + height * at / 10}))
    await new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve)))
    took.push(performance.now() - start)
  }
  return took.sort((one, other) => one - other)[4]
}, action)

async function graph(device: Device, query: string, series: number): Promise<Figures> {
  const page = await newPage(device)
  const context = page.context()
  const {editor, graph} = await seen(page, explore(query), 'editor', 'graph')
  const [paint] = await page.evaluate(() => performance.getEntriesByName('first-contentful-paint').map(entry => entry.startTime))
  await expect.poll(() => page.locator('.legend tbody tr').count(), {timeout: 30_000}).toBe(Math.min(series, 100))
  const figures = {
    'first paint, ms': paint, 'editor ready, ms': editor, 'graph, ms': graph,
    'drawing, ms': await frames(page, 'redraw'), 'pointer move, ms': await frames(page, 'point'), 'heap, MB': await heap(await context.newCDPSession(page)),
  }
  await context.close()
  return figures
}

/** Runs what `make cluster` runs, on its fixed ports. */
describe('a fresh `make cluster`', () => {
  const script = (name: string) => join(import.meta.dirname, '../../deploy', name)

  test.for(DEVICES)('twelve graphs of the machine on $name', async device => {
    const env = {...process.env, TERN, TERN_RUN_DIR: mkdtempSync(join(tmpdir(), 'tern-ui-'))}
    const up = spawn(script('cluster-up.sh'), {env, stdio: ['ignore', 'pipe', 'inherit']})
    const ended = once(up, 'exit')
    let output = ''
    up.stdout.on('data', text => { output += text })
    const address = () => /^Tern +(http\S+)/m.exec(output)?.[1]
    const measure = async () => {
      const page = await newPage(device)
      const {machine} = await seen(page, address()!, 'machine')
      await page.context().close()
      return machine
    }
    try {
      await until('the script names the address', 120, async () => !!address() || up.exitCode !== null)
      expect(address(), output).toBeDefined()
      const first = await measure()
      await holds({'opened at once, ms': 3000, 'opened again, ms': 3000}, async () => ({'opened at once, ms': first, 'opened again, ms': await measure()}), 5)
    } finally {
      up.kill()
      await ended
      execFileSync(script('cluster-down.sh'), {env})
      rmSync(env.TERN_RUN_DIR, {recursive: true})
    }
  })
})

describe('Explore', () => {
  beforeAll(async () => {
    cluster = await Cluster.start()
    range = await loadMany(cluster)
  })
  afterAll(() => cluster?.stop())

  test.for(DEVICES)('a graph of 100 series with 1000 points on $name', device => holds(
    {'first paint, ms': 300, 'editor ready, ms': 900, 'graph, ms': 1000, 'drawing, ms': 150, 'pointer move, ms': 33, 'heap, MB': 40},
    () => graph(device, 'many{part="0"}', 100)))

  test.for(DEVICES)('a graph of 1000 series with 1000 points on $name', device => holds(
    {'graph, ms': 3000, 'heap, MB': 200}, () => graph(device, 'many', 1000), 3))

  test.for(DEVICES)('"What changed?" over 12 000 series on $name', async device => {
    const page = await newPage(device)
    await seen(page, explore('sum(changing)', `${range.fault}..${range.end}`), 'graph')
    await holds({'"What changed?", ms': 2000}, () => whatChanged(page, '.changed', 'tbody button', 'version="2.4.1"'))
    await page.context().close()
  })

  test('an open page that nobody uses asks at most once in five seconds', async () => {
    const {page, isClean} = await open(browser, `http://${cluster.balancer}/ui/`)
    await page.waitForLoadState('networkidle')
    let asked = 0
    page.on('request', () => asked++)
    const session = await page.context().newCDPSession(page)
    await session.send('Performance.enable')
    const worked = async () => (await session.send('Performance.getMetrics')).metrics.find(({name}) => name === 'TaskDuration')!.value
    await holds({'requests in 30 s': 6, '% of a processor': 1}, async () => {
      const [before, askedBefore] = [await worked(), asked]
      await pause(30_000)
      return {'requests in 30 s': asked - askedBefore, '% of a processor': (await worked() - before) / 30 * 100}
    }, 3)
    isClean()
    await page.context().close()
  })
})

describe('a system of 200 000 series', () => {
  beforeAll(async () => {
    cluster = await Cluster.start()
    range = await loadSystem(cluster)
  })
  afterAll(() => cluster?.stop())

  test.for(DEVICES)('"What changed?" on $name', async device => {
    const page = await newPage(device)
    await page.goto(`http://${cluster.balancer}/ui/?t=${range.fault}..${range.end}`)
    await page.locator('.tile .uplot').first().waitFor()
    await holds({'"What changed?", ms': 2000}, () => whatChanged(page, '.moved', '.cause .label', 'instance="host-77"'), 5)
    await page.context().close()
  })
})

/** From the click to the answer in `panel`, whose first `label` must name the planted cause. */
async function whatChanged(page: Page, panel: string, label: string, cause: string): Promise<Figures> {
  const button = await page.getByRole('button', {name: 'What changed?'}).elementHandle()
  const took = await page.evaluate(([button, panel]) => new Promise<number>(resolve => {
    const start = performance.now()
    new MutationObserver((_, observer) => {
      if (!document.querySelector(`${panel}[aria-busy=false]`)) return
      observer.disconnect()
      requestAnimationFrame(() => setTimeout(() => resolve(performance.now() - start)))
    }).observe(document, {attributeFilter: ['aria-busy'], childList: true, subtree: true})
    ;(button as HTMLElement).click()
  }), [button, panel] as const)
  expect(await page.locator(`${panel} ${label}`).first().textContent()).toBe(cause)
  await page.getByRole('button', {name: 'Close'}).click()
  return {'"What changed?", ms': took}
}
