// Grafana's JSON as it is: what this page draws is read from it, and the text stays the document.
import type {Measure} from '../parts/unit.ts'
import {type RawBoard, type RawField, type RawPanel, type RawSource, type RawTarget, type RawVariable, classic} from './schema.ts'

export interface Query {
  expr: string
  legend: string
  refId: string
  /** Asked for one moment only. */
  isInstant: boolean
  /** The least step, perhaps a variable; empty if there is none. */
  interval: string
  /** What the step is multiplied by. */
  stepFactor: number
  /** `table`, `heatmap`, or anything else for series. */
  format: string
}

export interface Panel {
  kind: 'graph' | 'number' | 'table' | 'text' | null
  /** As the file names its kind. */
  type: string
  title: string
  description: string
  /** In columns of 24 and rows of 38 pixels; `y` from the top of the section. */
  x: number
  y: number
  width: number
  height: number
  /** The variable for each of whose values it is drawn, and how many stand side by side; 1: below each other. */
  repeat: {variable: string, perRow: number} | null
  queries: Query[]
  field: RawField
  isStacked: boolean
  text: string
  raw: RawPanel
}

/** A row of the dashboard: panels under one title, which can be folded. */
export interface Section {title: string, isOpen: boolean, repeat: string | null, panels: Panel[]}

/** `range` is written as in the address; null where the file has none that ends now. */
export interface Board {title: string, sections: Section[], variables: RawVariable[], range: string | null}

/** `graph`: over time; `number`: of the whole range. */
const KINDS: Record<string, Panel['kind']> = {
  timeseries: 'graph', graph: 'graph', heatmap: 'graph', 'state-timeline': 'graph', 'status-history': 'graph', stat: 'number', singlestat: 'number', gauge: 'number',
  bargauge: 'number', barchart: 'number', histogram: 'number', piechart: 'number', 'grafana-piechart-panel': 'number', table: 'table', 'table-old': 'table', text: 'text',
}

/** The kind of a target's data source, if that is known to be no Prometheus. */
export function foreignSource({datasource}: RawTarget): string | null {
  const type = typeof datasource === 'object' && datasource?.type || ''
  return /^(datasource|mixed)?$|prom|victoriametrics-(metrics-)?datasource|\$/i.test(type) ? null : type
}

export function panelOf(raw: RawPanel, top = 0): Panel {
  const {x = 0, y = top, w = 12, h = 8} = raw.gridPos ?? {}
  const field = raw.fieldConfig?.defaults ?? {}
  return {
    kind: Object.hasOwn(KINDS, raw.type) ? KINDS[raw.type] : null, type: raw.type, title: raw.title ?? '', description: raw.description ?? '',
    x, y: y - top, width: w, height: h, repeat: raw.repeat ? {variable: raw.repeat, perRow: raw.repeatDirection === 'v' ? 1 : raw.maxPerRow || 4} : null,
    queries: (raw.targets ?? []).filter(target => target.expr && !target.hide && !foreignSource(target)).map(target => ({
      expr: target.expr!, legend: String(target.legendFormat || ''), refId: target.refId ?? '', isInstant: !!target.instant && !target.range, interval: target.interval || '',
      stepFactor: Number(target.intervalFactor) || 1, format: target.format ?? '',
    })),
    field, isStacked: ['normal', 'percent'].includes(field.custom?.stacking?.mode ?? ''), text: raw.options?.content ?? raw.content ?? '', raw,
  }
}

/** Gives each panel what it takes from elsewhere in the file: its library panel, another panel's queries, the kind of its data source. */
function complete(board: RawBoard): void {
  const all = [...board.panels ?? [], ...[...board.panels ?? [], ...board.rows ?? []].flatMap(row => row.panels ?? [])]
  const sourceOf = (source?: RawSource): RawSource | undefined => {
    const name = /^\$\{?(\w+)/.exec((typeof source === 'object' ? source?.uid : source) ?? '')?.[1]
    const type = board.templating?.list?.find(variable => variable.type === 'datasource' && variable.name === name)?.query
    return typeof type === 'string' ? {type} : source
  }
  for (const panel of all) {
    const {libraryPanel, id, gridPos} = panel
    const model = libraryPanel && Object.values(board.__elements ?? {}).find(({uid}) => uid === libraryPanel.uid)?.model
    if (model) Object.assign(panel, model, {id, gridPos})
    const taken = new Set(panel.targets?.map(({refId}) => refId))
    const freeId = () => { for (let code = 65; ; code++) if (taken.size < taken.add(String.fromCharCode(code)).size) return String.fromCharCode(code) }
    panel.targets = panel.targets?.map(target => ({...target, refId: target.refId || freeId(), datasource: sourceOf(target.datasource ?? panel.datasource)}))
  }
  for (const panel of all) {
    const {panelId, withTransforms} = panel.targets?.find(target => !target.expr) ?? {}
    const other = panelId === undefined ? undefined : all.find(({id}) => id === panelId)
    if (!other) continue
    const {targets, interval, maxDataPoints, timeFrom, timeShift, transformations} = other
    Object.assign(panel, {targets, interval, maxDataPoints, timeFrom, timeShift, transformations: [...withTransforms && transformations || [], ...panel.transformations ?? []]})
  }
}

function section({title, repeat}: {title?: string, repeat?: string | null}, isOpen: boolean, all: RawPanel[]): Section {
  const panels = all.filter(panel => !panel.repeatPanelId)
  const top = Math.min(...panels.map(panel => panel.gridPos?.y ?? 0))
  return {title: title ?? '', isOpen, repeat: repeat || null, panels: panels.map(panel => panelOf(panel, top))}
}

/** Panels of before Grafana 5 stand in rows of 12 columns without a place of their own. */
function placed(panels: RawPanel[], height: number): RawPanel[] {
  let [x, y] = [0, 0]
  return panels.map(panel => {
    const w = (panel.span ?? 12) * 2
    if (x + w > 24) [x, y] = [0, y + height]
    const next = {...panel, gridPos: {x, y, w, h: height}}
    x += w
    return next
  })
}

/** Fixed times are ignored: they are those of the day on which somebody exported the file. */
function rangeOf({time}: RawBoard): string | null {
  const from = String(time?.from)
  if (from === 'now/d') return 'today'
  const [, count, unit] = /^now-([1-9]\d{0,3})([smhdwMy])(\/\w)?$/.exec(from) ?? []
  return !count ? null : unit === 'M' ? `-${Number(count) * 30}d` : `-${count}${unit}`
}

/** Throws when the text is no dashboard. */
export function readBoard(text: string): Board {
  const raw = classic(JSON.parse(text))
  if (!Array.isArray(raw.panels) && !Array.isArray(raw.rows)) throw new Error('This is no dashboard of Grafana: it has neither panels, rows nor elements.')
  complete(raw)
  const sections = (raw.rows ?? []).filter(row => !row.repeatRowId).map(row =>
    section(row, !row.collapse, placed(row.panels ?? [], Math.max(3, Math.round((parseInt(String(row.height ?? 250)) || 250) / 38)))))
  let open: {row: Partial<RawPanel>, panels: RawPanel[]} = {row: {}, panels: []}
  const close = () => { if (open.panels.length && !open.row.repeatPanelId) sections.push(section(open.row, true, open.panels)) }
  for (const panel of raw.panels ?? []) {
    if (panel.type !== 'row') { open.panels.push(panel); continue }
    close()
    open = {row: panel, panels: []}
    if (panel.panels?.length && !panel.repeatPanelId) sections.push(section(panel, !panel.collapsed, panel.panels))
  }
  close()
  return {title: raw.title ?? 'Dashboard', sections: sections.filter(one => one.panels.length), variables: raw.templating?.list ?? [], range: rangeOf(raw)}
}

const RATES = ['bps', 'binbps', 'ops', 'reqps', 'rps', 'wps', 'iops', 'eps', 'cps', 'mps', 'pps', 'opm']
const BYTES: Record<string, number> = {bytes: 1, decbytes: 1, kbytes: 1024, deckbytes: 1000, mbytes: 1024 ** 2, decmbytes: 1e6, gbytes: 1024 ** 3, bits: 1 / 8, decbits: 1 / 8}
const SECONDS: Record<string, number> = {s: 1, dtdurations: 1, clocks: 1, ms: 1e-3, dtdurationms: 1e-3, µs: 1e-6, ns: 1e-9, m: 60, h: 3600, d: 86400}

/** How numbers are written, and what they are multiplied by before; null when the file leaves it open. */
export function measureIn(unit: string): {measure: Measure, factor: number} | null {
  if (!unit) return null
  if (unit in BYTES) return {measure: {unit: 'B', isRate: false}, factor: BYTES[unit]}
  if (unit in SECONDS) return {measure: {unit: 's', isRate: false}, factor: SECONDS[unit]}
  if (['Bps', 'binBps'].includes(unit)) return {measure: {unit: 'B', isRate: true}, factor: 1}
  if (unit === 'percentunit') return {measure: {unit: '%', isRate: false}, factor: 1}
  if (unit === 'percent') return {measure: {unit: '%', isRate: false}, factor: 0.01}
  if (unit.startsWith('dateTime')) return {measure: {unit: 'time', isRate: false}, factor: 1e-3}
  return {measure: {unit: '', isRate: RATES.includes(unit)}, factor: 1}
}

/** `{{mode}} on {{instance}}`; empty when the file leaves the name open. */
export function legendOf(format: string, labels: Record<string, string>): string {
  return /^(__auto)?$/.test(format) ? '' : format.replace(/\{\{\s*(.+?)\s*\}\}/g, (_, name: string) => labels[name] ?? '')
}

/** Of the page's own boards, whose thresholds are orange and red. */
export function toneOf({thresholds}: RawField, value: number): 'warning' | 'critical' | undefined {
  const colour = thresholds?.steps?.findLast(step => value >= (step.value ?? -Infinity))?.color
  return colour === 'red' ? 'critical' : colour === 'orange' ? 'warning' : undefined
}
