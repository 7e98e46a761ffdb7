// Grafana's JSON as it is: what this page draws is read from it, and the text stays the document.
import type {Measure} from '../parts/unit.ts'
import {type RawField, type RawMapping, type RawOverride, type RawPanel, type RawTransformation, type RawVariable, classic} from './schema.ts'

export interface Query {
  expr: string
  legend: string
  refId: string
  /** Asked for one moment only. */
  isInstant: boolean
  /** The least step, perhaps a variable; empty if there is none. */
  interval: string
}

export interface Panel {
  kind: 'graph' | 'number' | 'bar' | 'pie' | 'table' | 'text' | null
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
  overrides: RawOverride[]
  transformations: RawTransformation[]
  /** How a series becomes one number, by Grafana's name. */
  reducer: string
  hasColour: boolean
  isStacked: boolean
  text: string
}

/** A row of the dashboard: panels under one title, which can be folded. */
export interface Section {title: string, isOpen: boolean, repeat: string | null, panels: Panel[]}

export interface Board {title: string, sections: Section[], variables: RawVariable[]}

const KINDS: Record<string, Panel['kind']> = {
  timeseries: 'graph', graph: 'graph', heatmap: 'graph', barchart: 'graph', 'state-timeline': 'graph', 'status-history': 'graph', stat: 'number', singlestat: 'number',
  gauge: 'bar', bargauge: 'bar', piechart: 'pie', 'grafana-piechart-panel': 'pie', table: 'table', 'table-old': 'table', text: 'text',
}

/** What `valueName` of a panel of before Grafana 8 means. */
const OLD_REDUCERS: Record<string, string> = {current: 'lastNotNull', avg: 'mean', total: 'sum', first: 'firstNotNull'}

function panelOf(raw: RawPanel, top: number): Panel {
  const {x = 0, y = top, w = 12, h = 8} = raw.gridPos ?? {}
  const defaults = raw.fieldConfig?.defaults ?? {}
  const oldMappings = (raw.mappingType === 2 ? raw.rangeMaps : raw.valueMaps)?.map((old): RawMapping => ({...old, type: raw.mappingType ?? 1}))
  const oldReducer = raw.type === 'singlestat' ? raw.valueName ?? 'avg' : raw.type === 'grafana-piechart-panel' ? raw.valueName : undefined
  const targets = (raw.targets ?? []).map((target, at) => ({refId: String.fromCharCode(65 + at), ...target})).filter(target => target.expr && !target.hide)
  return {
    kind: KINDS[raw.type] ?? null, type: raw.type, title: raw.title ?? '', description: raw.description ?? '',
    x, y: y - top, width: w, height: h, repeat: raw.repeat ? {variable: raw.repeat, perRow: raw.repeatDirection === 'v' ? 1 : raw.maxPerRow || 4} : null,
    queries: targets.map(target => ({
      expr: target.expr!, legend: target.legendFormat ?? '', refId: target.refId ?? '', isInstant: !!target.instant && !target.range, interval: target.interval || raw.interval || '',
    })),
    field: {...defaults, unit: defaults.unit ?? raw.yaxes?.[0]?.format ?? raw.format ?? '', mappings: defaults.mappings?.length ? defaults.mappings : oldMappings},
    overrides: raw.fieldConfig?.overrides ?? [], transformations: (raw.transformations ?? []).filter(transformation => !transformation.disabled),
    reducer: oldReducer ? OLD_REDUCERS[oldReducer] ?? oldReducer : (raw.options?.reduceOptions ?? raw.options?.fieldOptions)?.calcs?.[0] ?? 'lastNotNull',
    hasColour: raw.options?.colorMode !== 'none',
    isStacked: raw.stack === true || ['normal', 'percent'].includes(defaults.custom?.stacking?.mode ?? ''), text: raw.options?.content ?? raw.content ?? '',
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

/** Throws when the text is no dashboard. */
export function readBoard(text: string): Board {
  const raw = classic(JSON.parse(text))
  if (!Array.isArray(raw.panels) && !Array.isArray(raw.rows)) throw new Error('This is no dashboard of Grafana: it has neither panels, rows nor elements.')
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
  return {title: raw.title ?? 'Dashboard', sections: sections.filter(one => one.panels.length), variables: raw.templating?.list ?? []}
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
  return /^(__auto)?$/.test(format) ? '' : format.replace(/\{\{\s*([\w.]+)\s*\}\}/g, (_, name: string) => labels[name] ?? '')
}
