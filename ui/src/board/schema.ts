// What Grafana exports, as far as this page reads it, and its newer forms as the classic one.
// Source: the schemas `dashboard` and `dashboardv2` of Grafana's Foundation SDK.

/** By its name or a variable before Grafana 8.3. */
export type RawSource = string | null | {type?: string, uid?: string}

export interface RawTarget {
  expr?: string
  legendFormat?: string
  format?: string
  hide?: boolean
  refId?: string
  instant?: boolean
  range?: boolean
  interval?: string
  intervalFactor?: number
  datasource?: RawSource
  /** Of the panel whose answers are used. */
  panelId?: number
  withTransforms?: boolean
}

/** How the numbers of a series or column are shown, as far as the page's own boards say it. */
export interface RawField {
  unit?: string
  min?: number | null
  thresholds?: {mode?: string, steps?: {color: string, value?: number | null}[]}
  custom?: {stacking?: {mode?: string}, axisSoftMin?: number, thresholdsStyle?: {mode?: string}}
}

export interface RawTransformation {id: string, disabled?: boolean, options?: Record<string, unknown>}

/** What only Grafana's library and ../grafana read is not listed. */
export interface RawPanel {
  type: string
  id?: number
  title?: string
  description?: string
  gridPos?: {x: number, y: number, w: number, h: number}
  datasource?: RawSource
  targets?: RawTarget[]
  interval?: string
  maxDataPoints?: number | string
  timeFrom?: string
  timeShift?: string
  hideTimeOverride?: boolean
  panels?: RawPanel[]
  collapsed?: boolean
  repeat?: string | null
  repeatDirection?: string
  maxPerRow?: number
  /** Of a copy that an older Grafana has saved. */
  repeatPanelId?: number
  libraryPanel?: {uid?: string, name?: string}
  fieldConfig?: {defaults?: RawField}
  transformations?: RawTransformation[]
  options?: {content?: string}
  /** Before Grafana 8. */
  content?: string
  span?: number
}

export interface RawVariable {
  name: string
  type: string
  label?: string
  /** 1: its label; 2: all of it. */
  hide?: number
  query?: string | {query?: string}
  regex?: string
  /** 1 to 8: by letters, by the first number, ignoring case, naturally; even numbers descend. */
  sort?: number
  filters?: {key: string, operator: string, value: string}[]
  multi?: boolean
  includeAll?: boolean
  allValue?: string | null
  allowCustomValue?: boolean
  auto?: boolean
  auto_count?: number
  auto_min?: string
  enabledValue?: string
  disabledValue?: string
  current?: string | {value?: string | string[]}
}

export interface RawBoard {
  title?: string
  panels?: RawPanel[]
  rows?: {title?: string, height?: number | string, collapse?: boolean, repeat?: string | null, repeatRowId?: number, panels?: RawPanel[]}[]
  templating?: {list?: RawVariable[]}
  time?: {from?: string}
  /** The library panels of an export for another Grafana. */
  __elements?: Record<string, {uid?: string, model?: RawPanel}>
}

interface Kind<Spec> {kind: string, group?: string, spec: Spec}
interface Repeat {value: string, direction?: string, maxPerRow?: number}

type Element = Kind<{
  title?: string
  id?: number
  description?: string
  libraryPanel?: RawPanel['libraryPanel']
  vizConfig?: Kind<Pick<RawPanel, 'options' | 'fieldConfig'>>
  data?: Kind<{
    queries?: Kind<{refId?: string, hidden?: boolean, datasource?: RawSource, query?: Kind<RawTarget>}>[]
    transformations?: Kind<Partial<RawTransformation>>[]
    queryOptions?: Pick<RawPanel, 'interval' | 'maxDataPoints' | 'timeFrom' | 'timeShift' | 'hideTimeOverride'>
  }>
}>

type Part = Kind<{title?: string, collapse?: boolean, repeat?: Repeat, layout: Layout}>
type Layout = Kind<{
  items?: Kind<{x?: number, y?: number, width?: number, height?: number, element: {name: string}, repeat?: Repeat}>[]
  maxColumnCount?: number
  rows?: Part[]
  tabs?: Part[]
}>

interface BoardV2 {
  title?: string
  elements: Record<string, Element>
  layout: Layout
  timeSettings?: RawBoard['time']
  variables?: Kind<Omit<RawVariable, 'type' | 'hide' | 'query' | 'sort'> & {hide?: string, sort?: string, pluginId?: string, query?: string | Kind<Record<string, unknown>>}>[]
}

const SORTS = ['alphabetical', 'numerical', 'alphabeticalCaseInsensitive', 'natural'].flatMap(order => [`${order}Asc`, `${order}Desc`])

/** Takes the classic form, an answer of Grafana's API (`dashboard`), a resource (`spec`), and the schema v2. */
export function classic(json: unknown): RawBoard {
  const outer = (json ?? {}) as {dashboard?: object, spec?: object}
  const board = (outer.dashboard ?? outer.spec ?? outer) as RawBoard & Partial<BoardV2>
  if (!board.elements || !board.layout) return board
  const variables = (board.variables ?? []).map(({kind, spec: {hide, query, sort = '', pluginId, ...rest}}): RawVariable => ({
    ...rest, type: kind.replace(/Variable$/, '').toLowerCase().replace(/^text$/, 'textbox'), hide: hide === 'hideVariable' ? 2 : 0, sort: SORTS.indexOf(sort) + 1,
    query: typeof query === 'object' ? String(query.spec.query ?? query.spec.__legacyStringValue ?? query.spec.expr ?? '') : query ?? pluginId,
  }))
  return {title: board.title, time: board.timeSettings, templating: {list: variables}, panels: panelsOf(board.layout, board.elements, '')}
}

/** Rows and tabs, however deep, become rows that hold their panels. */
function panelsOf(layout: Layout, elements: BoardV2['elements'], above: string, repeated?: Repeat): RawPanel[] {
  const {items, rows, tabs, maxColumnCount = 3} = layout.spec
  if (!items) return (rows ?? tabs ?? []).flatMap(({spec}) => {
    const title = [above, spec.title].filter(part => part).join(' / ')
    const inner = panelsOf(spec.layout.spec ? spec.layout : {kind: '', spec: {}}, elements, title, spec.repeat ?? repeated)
    return spec.layout.spec?.items ? [{type: 'row', title, collapsed: spec.collapse, repeat: (spec.repeat ?? repeated)?.value, panels: inner}] : inner
  })
  const columns = Math.max(1, Math.min(items.length, maxColumnCount, 24))
  const width = Math.floor(24 / columns)
  return items.map(({spec: {x, y, width: w, height: h, element, repeat}}, at) => ({
    ...panelOf(elements[element.name]), repeat: repeat?.value, repeatDirection: repeat?.direction, maxPerRow: repeat?.maxPerRow ?? (w ? undefined : maxColumnCount),
    gridPos: w ? {x: x ?? 0, y: y ?? 0, w, h: h ?? 8} : {x: at % columns * width, y: Math.floor(at / columns) * 8, w: width, h: 8},
  }))
}

function panelOf(element?: Element): RawPanel {
  const {id, title, description, libraryPanel, vizConfig, data} = element?.spec ?? {}
  return {
    ...vizConfig?.spec, type: vizConfig?.group ?? vizConfig?.kind ?? element?.kind ?? 'missing', id, title, description, libraryPanel, ...data?.spec.queryOptions,
    targets: data?.spec.queries?.map(({spec}) => ({...spec.query?.spec, refId: spec.refId, hide: spec.hidden, datasource: spec.datasource ?? {type: spec.query?.group ?? spec.query?.kind?.replace('DataQuery', '')}})),
    transformations: data?.spec.transformations?.map(({kind, group, spec}) => ({...spec, id: spec.id ?? group ?? kind})),
  }
}
