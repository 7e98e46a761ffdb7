// Debian's Chromium, and what must hold on every page: no violation of the policy, no error, no request to another host.
import {existsSync, mkdirSync} from 'node:fs'
import {createRequire} from 'node:module'
import {join} from 'node:path'

import {type Browser, type BrowserContextOptions, type ConsoleMessage, type Page, chromium} from 'playwright-core'
import {expect} from 'vitest'

const SHOTS = join(import.meta.dirname, 'shots')
const AXE = createRequire(import.meta.url).resolve('axe-core/axe.min.js')

const HEADLINE = /^(Needs attention:|No alert is firing)/

/** Addresses below the server's root as they may be opened directly, and the heading that shows that the page is there. */
export const EVERY_PAGE: [string, RegExp][] = [
  ['', HEADLINE], ['ui', HEADLINE], ['ui/', HEADLINE], ['ui/explore', /^Explore$/], ['ui/alerts', /^Alerts$/], ['ui/alerts?tab=rules', /^Alerts$/],
  ['ui/alerts?tab=silences', /^Alerts$/], ['ui/alerts?tab=routes', /^Alerts$/], ['ui/alerts/17', /not known/], ['ui/dashboards', /^Dashboards$/],
  ['ui/dashboards?job=', /^Without a job$/], ['ui/targets', /targets/], ['ui/cluster', /^Cluster$/],
]

export async function launch(): Promise<Browser> {
  const executablePath = [process.env.CHROMIUM, '/usr/bin/chromium', '/usr/bin/chromium-browser'].find(path => path && existsSync(path))
  if (!executablePath) throw new Error('Chromium is not there: apt-get install chromium')
  // The popup of the address bar is a page of its own, which takes 0.8 s of a processor in each new window. The others are off in Playwright's list, which this one replaces.
  const off = '--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,PaintHolding,HttpsUpgrades,MediaRouter,OptimizationHints,AimEnabled,LensOverlay'
  return chromium.launch({executablePath, args: ['--no-sandbox', '--disable-gpu', '--disable-dev-shm-usage', off]})
}

export interface Watched {
  page: Page
  /** What went wrong so far. */
  faults: string[]
  /** Fails when anything went wrong. */
  isClean(): void
}

/** Chromium breaks off what it is loading whenever any interface of the machine comes or goes, as those of other tests do. */
const INTERRUPTED = /ERR_NETWORK_CHANGED/

/** `allowed` are patterns of console errors that the test provokes. */
export async function open(browser: Browser, address: string, options: BrowserContextOptions = {}, allowed: RegExp[] = []): Promise<Watched> {
  const context = await browser.newContext({viewport: {width: 1440, height: 900}, timezoneId: 'UTC', ...options})
  const page = await context.newPage()
  page.setDefaultTimeout(60_000)
  const faults: string[] = []
  const host = new URL(address).host
  const note = (fault: string) => { if (![INTERRUPTED, ...allowed].some(pattern => pattern.test(fault))) faults.push(fault) }
  // The stream of changes ends with its node, or when the balancer takes a busy node for a dead one. The page opens another.
  const isEndOfChanges = (message: ConsoleMessage) =>
    message.text().includes('ERR_INCOMPLETE_CHUNKED_ENCODING') && new URL(message.location().url, address).pathname.endsWith('/changes')
  page.on('console', message => { if (message.type() === 'error' && !isEndOfChanges(message)) note(`console: ${message.text()}`) })
  page.on('pageerror', error => note(`error: ${error.stack}`))
  page.on('request', request => {
    const other = new URL(request.url())
    if (!['data:', 'blob:'].includes(other.protocol) && other.host !== host) note(`another host: ${request.url()}`)
  })
  for (let isThere = false; !isThere;) {
    isThere = await page.goto(address).then(() => true, error => {
      if (!INTERRUPTED.test(String(error))) throw error
      return false
    })
  }
  return {page, faults, isClean: () => expect(faults).toEqual([])}
}

/** Findings of axe-core at level AA, with the colours of the day and of the night. */
export async function accessibility(page: Page): Promise<string[]> {
  await page.emulateMedia({colorScheme: 'light'})
  const found = await findings(page, ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'])
  await page.emulateMedia({colorScheme: 'dark'})
  // Nothing else differs.
  return [...found, ...(await findings(page, ['color-contrast'])).map(finding => `dark: ${finding}`)]
}

async function findings(page: Page, rules: string[]): Promise<string[]> {
  await page.evaluate(await import('node:fs').then(fs => fs.readFileSync(AXE, 'utf8')))
  const found = await page.evaluate(async rules => {
    const axe = (window as any).axe
    const {violations} = await axe.run(document, {runOnly: rules})
    return violations.flatMap((violation: any) => violation.nodes.slice(0, 3).map((node: any) => `${violation.id}: ${node.target} ${node.failureSummary}`))
  }, rules)
  return found as string[]
}

export async function shot(page: Page, name: string): Promise<void> {
  mkdirSync(SHOTS, {recursive: true})
  await page.screenshot({path: join(SHOTS, `${name}.png`)})
}
