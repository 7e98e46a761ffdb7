// Checks 18 and 19: an account that may only read sees every page, also below a path that no proxy strips, and nothing that it could press
// in vain.
import {execFileSync} from 'node:child_process'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import type {Browser, Locator} from 'playwright-core'
import {afterAll, beforeAll, expect, test} from 'vitest'

import {EVERY_PAGE, launch, open} from './browser.ts'
import {Cluster, TERN} from './cluster.ts'

const folder = mkdtempSync(join(tmpdir(), 'tern-ui-accounts-'))
let cluster: Cluster
let browser: Browser

beforeAll(async () => {
  const hash = execFileSync(TERN, ['hash-password'], {input: 'secret\n', encoding: 'utf8'}).trim()
  const user = (name: string, role: string) => `  - {name: ${name}, password: '${hash}', roles: [${role}]}\n`
  writeFileSync(join(folder, 'accounts.yaml'), `users:\n${user('reader', 'read')}${user('writer', 'read, write')}`)
  cluster = await Cluster.start(1, ['--auth-file', join(folder, 'accounts.yaml'), '--web-route-prefix', '/tern'])
  const authorization = `Basic ${btoa('writer:secret')}`
  const written = await fetch(`http://${cluster.balancer}/tern/ingest/metrics`, {
    method: 'POST', headers: {authorization, 'content-type': 'application/json'}, body: '[{"name": "up", "value": 1}, {"name": "queue_length", "value": 3}]',
  })
  expect(written.status).toBe(204)
  browser = await launch()
})
afterAll(async () => {
  await browser?.close()
  await cluster?.stop()
  rmSync(folder, {recursive: true, force: true})
})

/** Buttons that only another role may press, by the address where they are. */
const REFUSED: Record<string, [RegExp, string]> = {
  'ui/dashboards': [/^Import/, 'needs the role write'],
  'ui/dashboards?job=': [/^Keep/, 'needs the role write'],
  'ui/alerts?tab=rules': [/^New rule/, 'needs the role admin'],
  'ui/alerts?tab=silences': [/^New silence/, 'needs the role write'],
}

test('18 and 19: a reader sees every page, and what changes something says what it needs', async () => {
  const root = `http://${cluster.balancer}/tern/`
  const {page, isClean} = await open(browser, root, {httpCredentials: {username: 'reader', password: 'secret'}}, [/401/])
  const refused: string[] = []
  page.on('response', response => { if (response.status() === 403) refused.push(response.url()) })
  await page.getByRole('region', {name: 'Queue length'}).locator('.uplot').waitFor()
  await page.getByRole('button', {name: 'What changed?'}).click()
  await page.getByText(/series moved/).waitFor()
  for (const [path, heading] of [...EVERY_PAGE, ['ui/explore?q=up', /^Explore$/]] as const) {
    await page.goto(`${root}${path}`)
    await page.getByRole('heading', {name: heading, level: 1}).waitFor({state: 'attached'})
    if (REFUSED[path]) await isRefused(page.getByRole('button', {name: REFUSED[path][0]}), REFUSED[path][1])
  }
  await page.getByRole('button', {name: 'Saved'}).click()
  await isRefused(page.getByRole('button', {name: /^Save/}).last(), 'needs the role write')
  expect(refused).toEqual([])
  isClean()
  await page.context().close()
})

async function isRefused(button: Locator, why: string): Promise<void> {
  // A button may be disabled for another reason until the page knows the account's role.
  await button.and(button.page().locator(':disabled')).and(button.page().getByTitle(why, {exact: true})).waitFor()
}
