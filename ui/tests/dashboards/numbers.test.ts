// Names, numbers, units and colours of every panel in a folder of dashboards, with invented answers: the page's against Grafana's.
import {mkdtempSync, rmSync} from 'node:fs'
import {createRequire} from 'node:module'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {build} from 'vite'
import {expect, test, vi} from 'vitest'

import {slim} from '../../slim.ts'
import type {Answers} from '../../src/board/answers.ts'
import type {Panel} from '../../src/board/model.ts'
import type {Current} from '../../src/grafana/migrate.ts'
import type {Picture} from '../../src/grafana/picture.ts'
import {dashboards, invented} from './invented.ts'
import {hex, judged, loaded, text} from './judge.ts'

const GRID = {start: 1_700_000_040, end: 1_700_000_640, step: 60}

async function built(): Promise<typeof import('./page.ts')> {
  const outDir = mkdtempSync(join(tmpdir(), 'tern-page-'))
  await build({configFile: false, logLevel: 'error', plugins: [slim()], build: {outDir, lib: {entry: join(import.meta.dirname, 'page.ts'), formats: ['cjs'], fileName: 'page'}}})
  const page = createRequire(import.meta.url)(join(outDir, 'page.cjs'))
  rmSync(outDir, {recursive: true})
  return page
}

function answersOf({queries, raw}: Panel): Answers {
  const grids = queries.map(({isInstant}) => isInstant ? {...GRID, start: GRID.end} : GRID)
  return {queries: queries.map(({expr}) => expr), grids, grid: GRID, series: queries.map(({expr, legend}, at) => invented(expr, legend + JSON.stringify(raw.options), grids[at]))}
}

/** In the form of [`judged`]. */
function linesOf(picture: Picture): (string | undefined)[][] {
  switch (picture.kind) {
    case 'nothing': case 'states': return []
    case 'lines': return picture.lines.map(({name, field, values, calculated, colour}) => [name, text(field.display!(values[0])), ...calculated, hex(colour)])
    case 'tables': return picture.tables.flatMap(({columns, rows}) => [columns.map(({name}) => name), ...rows.map(row => row.map(({text, colour}) => colour ? `${text} ${hex(colour)}` : text))])
    default: return picture.values.map(({name, text, colour}) => [name, text, hex(colour)])
  }
}

/** Leaves out of Grafana's values what the panel's options hide. */
function visible({type, title, options: {textMode, colorMode}}: Current, expected: string[][], seen: (string | undefined)[][]): (string | undefined)[][] {
  if (type === 'piechart') return expected.toSorted((one, other) => seen.findIndex(row => `${row}` === `${one}`) - seen.findIndex(row => `${row}` === `${other}`))
  if (type === 'timeseries' || type === 'table') return expected
  const isStat = type === 'stat'
  const mustName = isStat && textMode && textMode !== 'auto' ? textMode === 'value_and_name' : expected.length > 1 || isStat && !title
  return expected.map(([name, value, colour], at) =>
    [mustName || seen[at]?.[0] ? name : '', isStat && textMode === 'none' ? '' : isStat && textMode === 'name' && name || value, isStat && colorMode === 'none' ? undefined : colour])
}

test('every panel shows what Grafana’s libraries compute', async () => {
  vi.stubGlobal('window', {})
  vi.stubGlobal('navigator', {language: 'en-US', languages: ['en-US']})
  const page = await built()
  const counts: Record<string, number> = {}
  const count = (what: string) => { counts[what] = (counts[what] ?? 0) + 1 }
  const differences: string[] = []
  for (const [file, json] of dashboards()) {
    count('dashboards')
    for (const {raw, title} of page.readBoard(json).sections.flatMap(({panels}) => panels)) {
      count('panels')
      const migrated = page.current(raw)
      const panel = page.panelOf(migrated)
      if (panel.kind === null || panel.kind === 'text' || !panel.queries.length || page.obstacleOf(migrated)) { count('text, or says why it is not drawn'); continue }
      // The judge has no templates.
      if (JSON.stringify([migrated.fieldConfig], (name, value) => name === 'links' || value?.id === 'links' ? undefined : value).includes('${__')) { count('not compared: names by a template'); continue }
      const answered = answersOf(panel)
      const grafana = loaded(raw, migrated)
      const expected = await judged(grafana.panel, panel.queries, answered).catch(() => 'fails' as const)
      const seen = await page.pictureOf(migrated, panel.queries, answered, {variables: [], isDark: true, isUtc: true}).then(linesOf, error => `fails: ${error.stack}`)
      if (expected === null && typeof seen !== 'string') { count(`not compared: ${migrated.type}`); continue }
      const right = Array.isArray(expected) && Array.isArray(seen) ? visible(migrated, expected, seen) : expected
      if (expected === 'fails' && typeof seen === 'string') count('fails in Grafana too')
      else if (JSON.stringify(seen) !== JSON.stringify(right)) differences.push(`${file}, ${raw.type} “${title}”\n  seen  ${JSON.stringify(seen)}\n  right ${JSON.stringify(right)}`)
      else count(!seen.length ? 'equal, without data' : `equal: ${raw.type}${grafana.isOwnMigration ? ', after the page’s own migration' : ''}`)
    }
  }
  console.log(Object.entries({...counts, different: differences.length}).sort().map(([what, count]) => `${String(count).padStart(6)} ${what}`).join('\n'))
  console.log(differences.join('\n'))
  expect(differences.length).toBe(0)
})
