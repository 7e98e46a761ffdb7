// How the page is built. `vite build` writes plain files to .out; pack.ts turns them into what the server embeds.
import {createRequire} from 'node:module'

import {defineConfig} from 'vitest/config'

import {pack} from './pack.ts'
import {slim} from './slim.ts'
import {pages} from './src/pages/list.ts'

// `make ui-dev TERN=http://…`: Vite in front of a running cluster.
const tern = process.env.TERN ?? 'http://127.0.0.1:9200'

/** Only the CommonJS form of Grafana's library loads without a bundler. */
const PUBLISHED = createRequire(import.meta.url).resolve('@grafana/data')

/** uPlot asks for these when it is loaded, to write numbers and times that the page writes itself. Each new tab pays 30 ms for them, a busy one 80. */
const UNUSED_IN_UPLOT = {
  "new Intl.NumberFormat(domEnv ? nav.language : 'en-US')": '{format: String}',
  'new Intl.DateTimeFormat().resolvedOptions().timeZone': 'undefined',
}

function withoutUnused(code: string): string {
  return Object.entries(UNUSED_IN_UPLOT).reduce((code, [text, instead]) => {
    if (!code.includes(text)) throw new Error(`uPlot has changed: there is no ${text}`)
    return code.replace(text, instead)
  }, code)
}

/** What the first view shares with other pages, in few files: each request costs a phone 10 ms. */
const FILES = [
  {name: 'index', tags: ['$initial' as const]},
  {name: 'client', test: /src\/query\/client\./},
  {name: 'alerting', test: /src\/(alert\/(alerts|history|rows|silences|targets)|overview\/problems)\./},
  {name: 'boards', test: /src\/(programs\/|board\/(?!repeats|variables)|overview\/jobs?\.|query\/browser|pages\/first-samples)/},
]

export default defineConfig({
  base: './',
  build: {
    outDir: '.out',
    target: 'es2023',
    // The first with `light-dark()`. For older ones Vite rewrites it to follow the system alone, and the preference would have no effect.
    cssTarget: ['chrome123', 'firefox120', 'safari17.5'],
    // One style sheet, so that the order of its rules does not depend on what was loaded first.
    cssCodeSplit: false,
    assetsInlineLimit: 0,
    modulePreload: {polyfill: false},
    rolldownOptions: {output: {hashCharacters: 'base36', codeSplitting: {groups: FILES}}},
  },
  plugins: [slim(), {
    // The bar is in the HTML, so that it is visible and its links work before any code has loaded. The frame replaces it.
    name: 'bar',
    transformIndexHtml: html => {
      const links = pages.map(({path, name}) => `<a href="${path || './'}">${name}</a>`).join('')
      return html.replace('<!--bar-->', `<a class="skip" href="#content">To the content</a><header class="bar"><nav aria-label="Pages">${links}</nav></header>`)
    },
  }, {
    name: 'uplot',
    apply: 'build',
    transform: {filter: {id: /uPlot\.esm\.js$/}, handler: withoutUnused},
  }, {
    name: 'head-as-the-server-writes-it',
    apply: 'serve',
    transformIndexHtml: html => html.replace('<!--head-->', '<base href="/ui/">'),
  }, {
    name: 'pack',
    apply: 'build',
    closeBundle: () => pack(import.meta.dirname),
  }],
  server: {proxy: {'/api': tern, '/-/': tern, '/alerts/rules': tern, '/ui/changes': tern}},
  test: {
    projects: [
      {test: {name: 'units', include: ['src/**/*.test.ts'], pool: 'threads', sequence: {groupOrder: 0}, alias: {'@grafana/data': PUBLISHED}}},
      {test: {
        name: 'browser',
        include: ['tests/*.test.ts'],
        exclude: ['tests/budgets.test.ts'],
        // While one waits for an alert, another one draws.
        maxWorkers: 2,
        sequence: {groupOrder: 1},
        // For conditions that are waited for: a busy machine needs long for each.
        testTimeout: 180_000,
        hookTimeout: 180_000,
      }},
      // `make dashboards`
      {test: {name: 'dashboards', include: ['tests/dashboards/*.test.ts'], testTimeout: 3600_000, hookTimeout: 600_000}},
      // `make ui-budgets`
      {test: {name: 'budgets', include: ['tests/budgets.test.ts'], sequence: {groupOrder: 2}, testTimeout: 600_000, hookTimeout: 180_000}},
    ],
  },
})
