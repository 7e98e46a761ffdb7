// Checks 2-12, 16, 17, 20 and 29 of the design, against three nodes and a load balancer.
import {readFileSync} from 'node:fs'

import type {Browser, Page} from 'playwright-core'
import {afterAll, beforeAll, expect, test} from 'vitest'

import {type Watched, accessibility, launch, open, shot} from './browser.ts'
import {Cluster, until} from './cluster.ts'
import {load, loadNames} from './data.ts'

let cluster: Cluster
let browser: Browser
let range: Awaited<ReturnType<typeof load>>

beforeAll(async () => {
  cluster = await Cluster.start()
  range = await load(cluster)
  browser = await launch()
})
afterAll(async () => {
  await browser?.close()
  await cluster?.stop()
})

const explore = (fields: Record<string, string | string[]>) => {
  const search = new URLSearchParams({t: `${range.start + 60}..${range.end}`})
  for (const [name, value] of Object.entries(fields)) {
    search.delete(name)
    for (const one of [value].flat()) search.append(name, one)
  }
  return `http://${cluster.balancer}/ui/explore?${search}`
}

async function with_(address: string, act: (page: Page, watched: Watched) => Promise<void>, options = {}): Promise<void> {
  const watched = await open(browser, address, options)
  try {
    await act(watched.page, watched)
    watched.isClean()
  } catch (error) {
    await shot(watched.page, `failed-${expect.getState().currentTestName?.replace(/\W+/g, '-').slice(0, 60)}`)
    throw error
  } finally {
    await watched.page.context().close()
  }
}

const REQUESTS = 'sum by (instance) (rate(http_requests_total{job="api"}[5m]))'
const rows = (page: Page) => page.locator('.legend tbody tr')
/** Names and colours of the legend. */
const legend = (page: Page) => rows(page).evaluateAll(list => list.map(row =>
  [row.querySelector('th')?.textContent?.trim(), row.querySelector('line')?.getAttribute('stroke'), row.className]))

test('2: the rate of a counter is two clicks away', () => with_(`http://${cluster.balancer}/ui/`, async page => {
  await page.getByRole('link', {name: 'Explore'}).click()
  await page.getByRole('button', {name: /^http_requests_total/}).click()
  await rows(page).first().waitFor()
  expect(new URL(page.url()).searchParams.get('q')).toBe('rate(http_requests_total[5m])')
}))

test.for([['light', 'dark'], ['dark', 'light']] as const)('on a %s system the page can be %s, also after it is loaded again', ([system, chosen]) =>
  with_(explore({q: REQUESTS}), async page => {
    const backgrounds = {light: 'rgb(245, 246, 248)', dark: 'rgb(15, 18, 21)'}
    const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor)
    await page.getByRole('button', {name: 'Preferences'}).click()
    expect(await background()).toBe(backgrounds[system])
    await page.getByRole('radio', {name: chosen, exact: true}).check()
    expect(await background()).toBe(backgrounds[chosen])
    await page.reload()
    await rows(page).first().waitFor()
    expect(await background()).toBe(backgrounds[chosen])
  }, {colorScheme: system}))

test('4: a mistake is underlined where the server says, and the old graph stays', () => with_(explore({q: REQUESTS}), async (page, watched) => {
  await rows(page).first().waitFor()
  await page.locator('.cm-content').click()
  await page.keyboard.press('End')
  await page.keyboard.press('Backspace')
  await page.locator('.cm-lintRange-error').waitFor()
  const fault = await page.locator('.fault').textContent()
  const served = await fetch(`http://${cluster.balancer}/api/v1/parse_query?query=${encodeURIComponent(REQUESTS.slice(0, -1))}`).then(answer => answer.json())
  const [, line, column] = /(\d+):(\d+):/.exec(served.error)!
  expect(fault).toContain(`Line ${line}, column ${column}`)
  expect(await rows(page).count()).toBe(10)
  // The browser reports every 400.
  expect(watched.faults.splice(0).filter(fault => !fault.includes('400'))).toEqual([])
}))

test('Enter runs a query that is whole, whatever the list offers after it', () => with_(explore({}), async page => {
  await page.locator('.cm-content').click()
  for (const query of ['sum(up)', 'http_requests_total']) {
    await page.keyboard.press('Control+a')
    await page.keyboard.type(query)
    await page.locator('.cm-tooltip-autocomplete li').first().waitFor()
    // An older list than this takes Enter for itself.
    await page.waitForTimeout(200)
    await page.keyboard.press('Enter')
    await page.waitForURL(url => url.searchParams.get('q') === query)
  }
  await page.keyboard.press('Control+a')
  await page.keyboard.type('http_requests_t')
  await page.locator('.cm-tooltip-autocomplete li[aria-selected]').waitFor()
  await page.waitForTimeout(200)
  await page.keyboard.press('Enter')
  await page.locator('.cm-content', {hasText: /^http_requests_total$/}).waitFor()
}))

test('5: of 100 series the 8 largest are coloured, and the legend is sorted by the newest value', () =>
  with_(explore({q: 'rate(http_requests_total{job="api"}[5m])'}), async page => {
    await rows(page).nth(99).locator('.swatch').waitFor()
    const colours = (await legend(page)).map(([, colour]) => colour)
    expect(new Set(colours.slice(0, 8)).size).toBe(8)
    expect(new Set(colours.slice(8)).size).toBe(1)
    const values = await rows(page).locator('td:nth-of-type(1)').allTextContents()
    const numbers = values.map(value => parseFloat(value) * (value.includes('k') ? 1000 : 1))
    expect(numbers).toEqual(numbers.toSorted((one, other) => other - one))
  }))

test('6: dragging zooms, and Back restores the range', () => with_(explore({q: REQUESTS}), async page => {
  await rows(page).first().waitFor()
  const before = page.url()
  const box = (await page.locator('.u-over').boundingBox())!
  await page.mouse.move(box.x + box.width * 0.6, box.y + 100)
  await page.mouse.down()
  await page.mouse.move(box.x + box.width * 0.8, box.y + 120, {steps: 5})
  await page.mouse.up()
  await page.waitForURL(url => url.href !== before)
  const [start, end] = new URL(page.url()).searchParams.get('t')!.split('..').map(Number)
  const length = range.end - range.start - 60
  expect((start - range.start - 60) / length).toBeCloseTo(0.6, 1)
  expect((end - range.start - 60) / length).toBeCloseTo(0.8, 1)
  await page.goBack()
  expect(page.url()).toBe(before)
}))

test('7: "What changed?" names the planted label first, and its button filters', () =>
  with_(explore({q: 'sum(rate(http_requests_total{job="api"}[2m]))', t: `${range.fault + 120}..${range.end}`}), async page => {
    await rows(page).first().waitFor()
    await page.getByRole('button', {name: 'What changed?'}).press('Enter')
    await page.locator('.changed[aria-busy=false]').waitFor()
    const first = page.locator('.changed tbody button').first()
    expect(await first.textContent()).toBe('version="2.4.1"')
    await shot(page, 'changed')
    await first.press('Enter')
    await page.locator('.chip').waitFor()
    expect(new URL(page.url()).searchParams.getAll('f')).toEqual(['version="2.4.1"'])
  }))

test('8: a shared address shows the same times, colours and hidden series in another browser', async () => {
  let address = ''
  let before: Awaited<ReturnType<typeof legend>> = []
  await with_(explore({q: REQUESTS, t: '-2h'}), async page => {
    await rows(page).nth(3).waitFor()
    await rows(page).nth(2).locator('.swatch').click({modifiers: ['Control']})
    await page.locator('.legend tr.off').waitFor()
    before = await legend(page)
    await page.getByRole('button', {name: 'Share', exact: true}).click()
    address = await page.getByLabel('Address').inputValue()
    await shot(page, 'share')
  })
  expect(new URL(address).searchParams.get('t')).toMatch(/^\d+\.\.\d+$/)
  await with_(address, async page => {
    await rows(page).nth(3).waitFor()
    expect(new Set((await legend(page)).map(String))).toEqual(new Set(before.map(String)))
  })
})

test('9: a link of Prometheus opens Explore with its query and range', () =>
  with_(`http://${cluster.balancer}/graph?g0.expr=up&g0.range_input=1h&g0.tab=graph`, async page => {
    const url = new URL(page.url())
    expect([url.pathname, url.searchParams.get('q'), url.searchParams.get('t')]).toEqual(['/ui/explore', 'up', '-1h'])
  }))

test('10: classic and native histograms have the same shape', async () => {
  const cells = async (query: string, name: string) => {
    let shape = ''
    await with_(explore({q: query}), async page => {
      await page.locator('.uplot canvas').first().waitFor()
      await shot(page, name)
      shape = await page.locator('.uplot canvas:not(.overlay)').evaluate((canvas: HTMLCanvasElement) => {
        const {data, width, height} = canvas.getContext('2d')!.getImageData(0, 0, canvas.width, canvas.height)
        // The diamonds of exemplars and the axes are left out: only blue cells count.
        const points = []
        for (let y = 20; y < height - 50; y += 12) {
          for (let x = 80; x < width - 20; x += 12) {
            const at = (y * width + x) * 4
            points.push(data[at + 2] > data[at] + 12 ? '#' : '.')
          }
          points.push('\n')
        }
        return points.join('')
      })
    })
    return shape
  }
  const classic = await cells('sum by (le) (rate(http_request_duration_seconds_bucket[5m]))', 'heat-classic')
  const native = await cells('sum(rate(native_duration_seconds[5m]))', 'heat-native')
  expect(classic.match(/#/g)?.length).toBeGreaterThan(200)
  const same = [...classic].filter((point, at) => point === native[at]).length / classic.length
  expect(same).toBeGreaterThan(0.97)
})

test('11: an exemplar leads to its trace', () =>
  with_(explore({q: 'histogram_quantile(0.9, sum by (le) (rate(http_request_duration_seconds_bucket[5m])))'}), async page => {
    await page.evaluate(() => localStorage.setItem('tern.trace', 'https://traces.example/{id}'))
    await page.reload()
    await rows(page).first().waitFor()
    const opened = page.evaluate(() => new Promise<string>(resolve => { window.open = address => { resolve(String(address)); return null } }))
    // A diamond is found by its colour; its top is met first.
    const canvas = page.locator('.uplot canvas:not(.overlay)')
    const top = () => canvas.evaluate((canvas: HTMLCanvasElement) => {
      const {data, width} = canvas.getContext('2d')!.getImageData(0, 0, canvas.width, canvas.height)
      for (let at = 0; at < data.length; at += 4) if (data[at] === 0x8a && data[at + 1] === 0x4b && data[at + 2] === 0) return {x: at / 4 % width, y: Math.floor(at / 4 / width)}
      return null
    })
    await until('diamonds are drawn', 60, async () => await top() !== null)
    const [box, found] = [(await canvas.boundingBox())!, (await top())!]
    await page.mouse.move(box.x + found.x, box.y + found.y + 3)
    await page.locator('.tip', {hasText: 'opens the trace'}).waitFor()
    await page.mouse.down()
    await page.mouse.up()
    expect(await opened).toMatch(/^https:\/\/traces\.example\/0+[0-9a-f]{8}$/)
  }))

test('28: a dashboard of Grafana is drawn, and exported as it came', () => with_(`http://${cluster.balancer}/ui/dashboards?t=${range.start + 60}..${range.end}`, async page => {
  const panel = (type: string, expr: string, at: number, more = {}) =>
    ({id: at, type, title: `${type} of $zone`, gridPos: {x: at % 3 * 8, y: Math.floor(at / 3) * 8, w: 8, h: 8}, targets: expr ? [{expr, legendFormat: '{{instance}}', ...type === 'table' && {format: 'table', instant: true}}] : [], ...more})
  const rate = 'sum by (instance) (rate(http_requests_total{job="api", zone=~"$zone"}[$__rate_interval]))'
  const text = JSON.stringify({title: 'Requests / Überblick', schemaVersion: 41, templating: {list: [
    {name: 'zone', type: 'query', query: 'label_values(http_requests_total{job="api"}, zone)', current: {value: 'z1'}},
  ]}, panels: [
    panel('timeseries', rate, 0, {fieldConfig: {defaults: {unit: 'reqps'}}}), panel('stat', `sum(${rate})`, 1), panel('gauge', `count(${rate})`, 2),
    panel('bargauge', rate, 3), panel('table', rate, 4), panel('text', '', 5, {options: {content: 'Of $zone'}}), panel('geomap', rate, 6),
  ]}, null, 2)
  await page.getByRole('button', {name: 'Import'}).click()
  await page.getByLabel(/^JSON/).fill(text)
  await page.locator('dialog button[type=submit]').click()
  await page.getByRole('region', {name: 'timeseries of z1'}).locator('.legend', {hasText: 'api-1'}).waitFor()
  await until('every panel is drawn', 30, async () => await page.locator('.board .uplot, .board .values li, .board table tbody tr, .board .prose').count() === 1 + 1 + 1 + 5 + 5 + 5 + 1)
  await page.getByText('Panels of the kind “geomap” are not drawn').waitFor()
  await shot(page, 'dashboard')
  expect(await accessibility(page)).toEqual([])
  const [file] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', {name: 'Export'}).click()])
  expect(readFileSync(await file.path(), 'utf8')).toBe(text)
  await page.locator('main select').selectOption('z0')
  await page.getByRole('region', {name: 'timeseries of z0'}).locator('.legend', {hasText: 'api-2'}).waitFor()
}))

test('numbers, repeats and windows of a dashboard are those of Grafana', async () => {
  const end = Math.floor(Date.now() / 60_000) * 60
  const lines = Array.from({length: 30}, (_, ago) => ['a', 'b.c'].flatMap(queue => [`board_total{queue="${queue}"} ${6000 - 60 * ago}`, `board_length{queue="${queue}"} ${ago === 5 ? 9 : 1}`])
    .map(line => `${line} ${(end - 60 * ago) * 1000}\n`).join(''))
  await fetch(`http://${cluster.balancer}/api/v1/import/prometheus`, {method: 'POST', body: lines.join('')})
  const panel = (type: string, title: string, expr: string, y: number, more = {}) => ({type, title, gridPos: {x: 0, y, w: 24, h: 4}, targets: [{expr, legendFormat: '{{queue}}'}], ...more})
  const spec = {templating: {list: [{name: 'queue', type: 'query', query: 'label_values(board_total, queue)', includeAll: true, current: {value: '$__all'}}]}, panels: [
    panel('stat', 'longest $queue', 'board_length{queue=~"$queue"}', 0, {repeat: 'queue', options: {reduceOptions: {calcs: ['max']}}}),
    panel('stat', 'rate', 'sum(rate(board_total[$__rate_interval]))', 4, {fieldConfig: {defaults: {unit: 'reqps', decimals: 1}}}), panel('piechart', 'shares', 'board_length', 8),
  ]}
  await fetch(`http://${cluster.balancer}/api/v1/saved/dashboard/numbers`, {method: 'PUT', body: JSON.stringify({kind: 'Dashboard', spec})})
  await with_(`http://${cluster.balancer}/ui/dashboards/numbers?t=${end - 900}..${end}`, async page => {
    await until('every panel is drawn', 30, async () => await page.locator('.board .values li').count() === 5)
    const texts = (await page.locator('.board-panel').allInnerTexts()).map(text => text.replace(/\s+/g, ' '))
    expect(texts).toEqual(['longest a 9', 'longest b.c 9', 'rate 2.0 req/s', 'shares a 1 50% b.c 1 50%'])
    await shot(page, 'dashboard-numbers')
    expect(await accessibility(page)).toEqual([])
  })
})

test('a link to the silence form of Alertmanager opens the form', () => with_(`http://${cluster.balancer}/#/silences/new?filter=${encodeURIComponent('{alertname="A",host=~"db.*"}')}`, async page => {
  expect(await page.getByLabel('Alerts with').inputValue()).toBe('alertname="A"\nhost=~"db.*"')
}))

test('an empty answer leads to where there are samples', () =>
  with_(explore({q: REQUESTS, t: `${range.start - 7200}..${range.start - 3600}`}), async page => {
    await page.getByText('has no samples in this range; the newest is from').waitFor()
    await page.getByRole('button', {name: 'Go there'}).click()
    await rows(page).first().waitFor()
  }))

test('where there is nothing to draw, nothing is drawn or offered', async () => {
  const offers = (page: Page) => page.getByRole('button', {name: /^Show the last/})
  await with_(explore({q: 'up{job="nowhere"}', t: '-1h'}), async page => {
    await page.locator('.notice').waitFor()
    expect([await page.locator('.chart').count(), await offers(page).count()]).toEqual([0, 0])
  })
  await with_(explore({q: 'sum(up'}), async (page, watched) => {
    await page.locator('.fault').waitFor()
    expect(await page.locator('section.panel').count()).toBe(0)
    // On a narrow screen, buttons that are off made the page wider than the screen.
    expect(await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)).toBeLessThanOrEqual(0)
    expect(watched.faults.splice(0).filter(fault => !fault.includes('400'))).toEqual([])
  }, {viewport: {width: 360, height: 640}})
})

test('quantiles over a heatmap have the unit of its axis, also when they are shared', () => {
  const cells = 'sum by (le) (rate(http_request_duration_seconds_bucket[5m]))'
  return with_(explore({q: [cells, `histogram_quantile(0.95, ${cells})`]}), async page => {
    await rows(page).first().waitFor()
    expect(await rows(page).first().textContent()).toMatch(/^p95.* m?s/)
  })
})

test('12: CSV holds the numbers of the API, and the PNG is a picture', () => with_(explore({q: REQUESTS}), async page => {
  const answered = page.waitForRequest(request => request.url().includes('query_range'))
  await page.reload()
  // What everybody else is answered.
  const {searchParams} = new URL((await answered).url())
  searchParams.delete('columns')
  const {result} = await cluster.get('/api/v1/query_range', Object.fromEntries(searchParams))
  await rows(page).first().waitFor()
  const [csv] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', {name: 'CSV'}).click()])
  const lines = readFileSync(await csv.path(), 'utf8').trim().split('\n').slice(1).map(line => line.split(','))
  result.forEach((series: {values: [number, string][]}, column: number) => {
    expect(lines.map(line => line[column + 1]).filter(text => text)).toEqual(series.values.map(([, text]) => text))
  })
  await page.getByRole('button', {name: 'Share', exact: true}).click()
  const [png] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', {name: 'Save PNG'}).click()])
  const bytes = readFileSync(await png.path())
  expect(bytes.subarray(1, 4).toString()).toBe('PNG')
  expect(bytes.length).toBeGreaterThan(10_000)
}))

test('the table of a range vector has a row for each sample', () => with_(explore({q: 'node_memory_MemFree_bytes{instance=~"api-[01]"}[1m]', show: 'table'}), async page => {
  await page.getByText('2 series, 8 samples').waitFor()
  expect(await page.locator('.answer tbody tr').nth(3).textContent()).toMatch(new RegExp(`${new Date(range.end * 1000).toISOString()}.*\\d{9}`))
}))

test('a view that is opened later asks for the present', () => with_(`http://${cluster.balancer}/ui/explore?q=vector(time())&show=explain`, async page => {
  await page.locator('[data-series]').first().waitFor()
  const beforeMs = Date.now()
  await page.getByRole('radio', {name: 'Table'}).check()
  expect(Number(await page.locator('.answer td.number').textContent()) * 1000).toBeGreaterThanOrEqual(beforeMs - 1)
}))

test('16: Cluster shows what the nodes say', () => with_(`http://${cluster.balancer}/ui/cluster`, async page => {
  await page.locator('.shards tbody tr').first().waitFor()
  expect(await page.locator('.nodes tbody tr').count()).toBe(3)
  const shown = await page.locator('.shards tbody tr').evaluateAll(list => list.map(row => [Number(row.getAttribute('data-group')), Number(row.getAttribute('data-leader'))]))
  for (const node of cluster.nodes) {
    const {groups} = await cluster.get('/api/v1/status/cluster', {}, node.http)
    expect(shown).toEqual(groups.map((group: {group: number, leader: number}) => [group.group, group.leader]).sort(([one]: number[], [other]: number[]) => one - other))
  }
  await until('every replica has caught up', 20, async () =>
    (await page.locator('[data-lag]').evaluateAll(cells => cells.map(cell => cell.getAttribute('data-lag')))).join() === '0,0,0')
  for (const row of await page.locator('.nodes tbody tr').allTextContents()) expect(row).toMatch(/0\.\d+\.\d+.* ago.* of .* free/)
  await shot(page, 'cluster')
}))

test('17: Explain counts what each part alone answers', () =>
  with_(explore({q: 'sum by (version) (rate(http_requests_total{job="api"}[5m])) / on () group_left () count(node_memory_MemFree_bytes)', show: 'explain'}), async page => {
    await until('every part has been asked', 20, async () => await page.locator('[data-series]').count() === 6)
    const parts = await page.locator('.explain li').evaluateAll(items => items.map(item => [item.getAttribute('data-part')!, Number(item.querySelector('[data-series]')!.getAttribute('data-series'))] as const))
    for (const [part, series] of parts) {
      const query = part.endsWith(']') ? `last_over_time(${part})` : part
      const {result} = await cluster.get('/api/v1/query', {query, time: range.end})
      expect(series, part).toBe(result.length)
    }
    await shot(page, 'explain')
  }))

const LOOKED_AT: Record<string, () => string> = {
  now: () => `http://${cluster.balancer}/ui/`,
  metrics: () => explore({}),
  graph: () => explore({q: REQUESTS}),
  table: () => explore({q: REQUESTS, show: 'table'}),
  cluster: () => `http://${cluster.balancer}/ui/cluster`,
}

test.for(Object.keys(LOOKED_AT))('20: %s is clean, in light and dark', name => with_(LOOKED_AT[name](), async page => {
  await page.locator('main .panel').first().waitFor()
  await page.waitForLoadState('networkidle')
  await shot(page, name)
  expect(await accessibility(page)).toEqual([])
}))

test('29: with the keyboard alone, and on a narrow screen', async () => {
  await with_(`http://${cluster.balancer}/ui/`, async page => {
    await page.locator('h1').waitFor()
    await page.keyboard.press('g')
    await page.keyboard.press('e')
    await page.locator('.browser li').first().waitFor()
    await page.keyboard.press('/')
    await page.keyboard.type('http_requests_t')
    await page.getByRole('option', {name: /http_requests_total/}).waitFor()
    await page.keyboard.press('Enter')
    await rows(page).first().waitFor()
    await page.locator('.chart').focus()
    await page.keyboard.press('ArrowRight')
    await page.keyboard.press('ArrowLeft')
    expect(await page.locator('.graph [aria-live=polite]').textContent()).toMatch(/ at \d\d:\d\d:\d\d/)
  })
  for (const name of ['', 'explore', 'cluster']) {
    await with_(`http://${cluster.balancer}/ui/${name}`, async page => {
      await page.waitForLoadState('networkidle')
      await shot(page, `narrow-${name || 'now'}`)
      const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
      expect(overflow, name).toBeLessThanOrEqual(0)
    }, {viewport: {width: 360, height: 640}})
  }
})

test('3: a prefix offers its metrics with type and help among 150 000 names', async () => {
  await loadNames(cluster)
  await with_(`http://${cluster.balancer}/ui/explore`, async page => {
    const editor = page.locator('.cm-content')
    await editor.click()
    await page.keyboard.type('http_re')
    const start = Date.now()
    const option = page.locator('.cm-tooltip-autocomplete li', {hasText: 'http_requests_total'})
    await option.waitFor()
    const tookMs = Date.now() - start
    expect(await option.textContent()).toContain('counter')
    console.log(`offered after ${tookMs} ms`)
  })
})
