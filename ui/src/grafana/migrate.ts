// A panel of any version of Grafana in today's form, with the defaults of its kind. Grafana does the same when it loads a dashboard.
import {type DataTransformerConfig, type FieldConfigSource, convertOldAngularValueMappings, fieldReducers} from '@grafana/data'

import type {RawPanel} from '../board/schema.ts'

/** Settings have no schema that holds for all kinds and versions. */
export type Loose = Record<string, any>

export type Current = Omit<RawPanel, 'options' | 'fieldConfig' | 'transformations'> & {options: Loose, fieldConfig: FieldConfigSource, transformations: DataTransformerConfig[]}

const list = (value: unknown): Loose[] => Array.isArray(value) ? value.filter(item => item) : []
const number = (value: unknown) => Number.isFinite(parseFloat(String(value))) ? parseFloat(String(value)) : undefined
const defined = (settings: Loose): Loose => Object.fromEntries(Object.entries(settings).filter(([, value]) => value !== undefined && value !== null))
const fixed = (fixedColor?: string) => fixedColor && {mode: 'fixed', fixedColor}
const calculation = (name: string) => fieldReducers.getIfExists(name)?.id ?? 'mean'
const override = (matcher: Loose, settings: Loose) => ({matcher, properties: Object.entries(defined(settings)).map(([id, value]) => ({id, value}))})
const matcherOf = (name: string) => ({id: /^\/.*\/[gimy]*$/.test(name) ? 'byRegexp' : 'byName', options: name})
const stepsOf = (bounds: unknown[], colours: string[]) =>
  ({mode: 'absolute', steps: colours.slice(0, bounds.length + 1).map((color, at) => ({color, value: at ? Number(bounds[at - 1]) : null}))})
const coloursOf = ({aliasColors}: Loose) => Object.entries<string>(aliasColors ?? {}).map(([name, colour]) => override({id: 'byName', options: name}, {color: fixed(colour)}))

function graph(old: Loose): Loose {
  const [left, right] = [0, 1].map(at => old.yaxes?.[at] ?? {format: old.y_formats?.[at]})
    .map(({format, decimals, min, max}) => ({unit: format, decimals: number(decimals), min: number(min), max: number(max)}))
  const ofSeries = list(old.seriesOverrides).filter(({alias}) => alias).map(own => override(matcherOf(own.alias), {
    ...own.yaxis === 2 && {...right, 'custom.axisPlacement': 'right'}, color: fixed(own.color), 'custom.transform': own.transform,
    'custom.fillOpacity': own.bars ? 100 : own.fill === undefined ? undefined : own.fill * 10, 'custom.lineWidth': own.lines === false ? 0 : own.linewidth,
    'custom.drawStyle': own.bars ? 'bars' : own.lines || own.bars === false ? 'line' : undefined, 'custom.showPoints': own.points ? 'always' : undefined,
    'custom.stacking': own.stack === undefined ? undefined : {mode: own.stack ? 'normal' : 'none', group: typeof own.stack === 'string' ? own.stack : 'A'},
    'custom.hideFrom': own.legend === false ? {legend: true} : undefined, 'custom.lineStyle': own.dashes ? {fill: 'dash'} : undefined,
  }))
  const legend = old.legend ?? {}
  const hidden = [legend.hideZero && 'allIsZero', legend.hideEmpty && 'allIsNull'].filter(reducer => reducer)
    .map(reducer => override({id: 'byValue', options: {reducer, op: 'gte', value: 0}}, {'custom.hideFrom': {legend: true}}))
  const limits = list(old.thresholds).filter(({value}) => typeof value === 'number').sort((one, other) => one.value - other.value)
  const colourOf = ({colorMode, lineColor}: Loose) => ({critical: 'red', warning: 'orange', ok: 'green'})[colorMode as string] ?? lineColor ?? 'red'
  const custom = {
    drawStyle: old.bars ? 'bars' : old.lines === false ? 'points' : 'line', lineWidth: old.linewidth, fillOpacity: old.bars ? 100 : (old.fill ?? 1) * 10,
    spanNulls: old.nullPointMode === 'connected', lineInterpolation: old.steppedLine ? 'stepAfter' : undefined, thresholdsStyle: {mode: limits.length ? 'line' : 'off'},
    stacking: {mode: !old.stack ? 'none' : old.percentage ? 'percent' : 'normal', group: 'A'}, scaleDistribution: old.yaxes?.[0]?.logBase > 1 ? {type: 'log'} : undefined,
  }
  const fieldConfig = {
    defaults: {...defined(left), custom, thresholds: stepsOf(limits.map(({value}) => value), ['transparent', ...limits.map(colourOf)])},
    overrides: [...coloursOf(old), ...ofSeries, ...hidden],
  }
  if (old.xaxis?.mode === 'series') return {type: 'bargauge', fieldConfig, options: {reduceOptions: {calcs: [calculation(old.xaxis.values?.[0] ?? 'total')]}}}
  const calcs = legend.values ? ['avg', 'current', 'max', 'min', 'total'].filter(name => legend[name]).map(calculation) : []
  return {type: old.xaxis?.mode === 'histogram' ? 'histogram' : 'timeseries', fieldConfig, options: {legend: {showLegend: legend.show !== false, calcs}}}
}

function singleStat(old: Loose): Loose {
  const thresholds = old.thresholds && old.colors ? stepsOf(String(old.thresholds).split(','), old.colors) : undefined
  const isGauge = !!old.gauge?.show
  const defaults = defined({
    unit: old.format, decimals: number(old.decimals), noValue: old.nullText || undefined, thresholds, ...isGauge && {min: old.gauge.minValue, max: old.gauge.maxValue},
    mappings: convertOldAngularValueMappings({valueMaps: [], rangeMaps: [], ...defined(old)}, thresholds as never).filter(mapping => mapping),
  })
  return {type: isGauge ? 'gauge' : 'stat', fieldConfig: {defaults}, options: {
    reduceOptions: {calcs: [calculation(old.valueName)], fields: old.tableColumn ? `/^${old.tableColumn}$/` : undefined},
    colorMode: old.colorBackground ? 'background' : old.colorValue ? 'value' : 'none', textMode: old.valueName === 'name' ? 'name' : undefined,
  }}
}

function pie(old: Loose): Loose {
  const defaults = defined({unit: old.format, decimals: number(old.decimals)})
  return {type: 'piechart', fieldConfig: {defaults, overrides: coloursOf(old)}, options: {reduceOptions: {calcs: [calculation(old.valueName ?? 'current')]}}}
}

const TABLE_TRANSFORMATIONS: Loose = {timeseries_to_rows: 'seriesToRows', timeseries_to_columns: 'joinByField', timeseries_aggregations: 'reduce', table: 'merge'}
const CELLS: Loose = {cell: 'color-background', row: 'color-background', value: 'color-text'}

function table(old: Loose): Loose {
  const settingsOf = (style: Loose) => defined({
    unit: style.type === 'date' ? `time: ${style.dateFormat ?? 'YYYY-MM-DD HH:mm:ss'}` : style.type === 'string' ? 'string' : style.unit, decimals: number(style.decimals),
    thresholds: style.thresholds?.length && style.colors ? stepsOf(style.thresholds, style.colors) : undefined,
    mappings: style.type === 'string' ? convertOldAngularValueMappings({valueMaps: [], rangeMaps: [], ...defined(style)}).filter(mapping => mapping) : undefined,
  })
  const styles = list(old.styles).filter(({pattern}) => pattern)
  const overrides = styles.filter(({pattern}) => pattern !== '/.*/').map(style => override(matcherOf(style.pattern), {
    ...settingsOf(style), displayName: style.alias || undefined, 'custom.hidden': style.type === 'hidden' || undefined,
    'custom.cellOptions': CELLS[style.colorMode] && {type: CELLS[style.colorMode]},
  }))
  const id = TABLE_TRANSFORMATIONS[old.transform]
  const options = id === 'reduce' ? {reducers: list(old.columns).map(({value}) => calculation(value)), includeTimeField: false} : {}
  return {
    type: 'table', fieldConfig: {defaults: settingsOf(styles.find(({pattern}) => pattern === '/.*/') ?? {}), overrides},
    transformations: [...list(old.transformations), ...id ? [{id, options}] : []],
  }
}

/** Grafana 6 kept a gauge's settings among its options. */
function fieldOptions({options: {fieldOptions: {calcs, values, limit, defaults, overrides, ...rest}, ...options}}: Loose): Loose {
  const {thresholds, mappings, title, unit, decimals, min, max} = {...rest, ...defaults}
  const own = {unit, decimals, min, max, mappings, displayName: title || undefined, thresholds: Array.isArray(thresholds) ? {mode: 'absolute', steps: thresholds} : thresholds}
  return {fieldConfig: {defaults: defined(own), overrides}, options: {...options, reduceOptions: {calcs, values, limit}}}
}

/** Grafana offers the answers of several queries one at a time unless a transformation joins them. Here they share the rows of one table. */
function joined({targets}: Loose): Loose {
  return {
    targets: list(targets).map(target => target.format === 'table' ? target : {...target, format: 'table', instant: true, range: false}),
    transformations: [{id: 'filterFieldsByName', options: {exclude: {names: ['__name__']}}}, {id: 'merge', options: {}}],
  }
}

/** Over time it is drawn like a time series of bars. */
function barChart({fieldConfig, options}: Loose): Loose {
  const custom = {fillOpacity: 80, ...fieldConfig?.defaults?.custom, drawStyle: 'bars', stacking: {mode: options?.stacking}}
  return {fieldConfig: {...fieldConfig, defaults: {...fieldConfig?.defaults, custom}}}
}

function migration(old: Loose): (old: Loose) => Loose {
  if (old.type === 'graph') return graph
  if (old.type === 'barchart') return barChart
  if (old.type === 'singlestat') return singleStat
  if (old.type === 'grafana-piechart-panel') return pie
  if (old.type === 'table-old' || old.type === 'table' && old.styles && !old.fieldConfig?.defaults?.custom) return table
  if (old.options?.fieldOptions && !old.options.reduceOptions) return fieldOptions
  const targets = list(old.targets).filter(({hide}) => !hide)
  const isUnnamed = ({format, legendFormat}: Loose) => format === 'table' || /^(__auto)?$/.test(legendFormat ?? '')
  return old.type === 'table' && !list(old.transformations).length && targets.length > 1 && targets.every(isUnnamed) ? joined : () => ({})
}

const DECIMALS_MAX = 100

/** The first threshold has no bound, whatever it says; decimals are as many as a number can have; mappings of Grafana 7 get today's form. */
function currentValue(id: string, value: any): unknown {
  if (id === 'thresholds') return list(value?.steps).length ? {...value, steps: list(value.steps).map((step, at) => at ? step : {...step, value: -Infinity})} : undefined
  if (id === 'decimals' && number(value) !== undefined) return Math.min(DECIMALS_MAX, Math.max(0, number(value)!))
  if (id !== 'mappings') return value
  return list(value).flatMap(old => old.options ? [old]
    : convertOldAngularValueMappings(old.type === 2 ? {rangeMaps: [{...old, from: old.from || -Infinity, to: old.to || Infinity}]} : {valueMaps: [old]})).filter(mapping => mapping)
}

const BY_SERIES = ['timeseries', 'piechart', 'barchart', 'histogram', 'heatmap']
const THRESHOLDS = stepsOf([80], ['green', 'red'])

export function current(raw: RawPanel): Current {
  const panel: Loose = {...raw, ...migration(raw)(raw)}
  const {defaults, overrides} = panel.fieldConfig ?? {}
  const mode = BY_SERIES.includes(panel.type) ? 'palette-classic' : panel.type === 'state-timeline' ? 'continuous-GrYlRd' : 'thresholds'
  // Before Grafana 8, bars and gauges of percentages always went from none to all.
  const isOld = ['stat', 'gauge', 'bargauge'].includes(raw.type) && parseFloat(panel.pluginVersion || '6') < 8
  const whole = isOld && /^percent(unit)?$/.test(defaults?.unit) && {min: 0, max: defaults.unit === 'percent' ? 100 : 1}
  const settings = {thresholds: THRESHOLDS, ...whole, ...defined(defaults ?? {}), color: defaults?.color?.mode ? defaults.color : {mode}}
  return {
    ...panel as RawPanel, options: panel.options ?? {}, transformations: list(panel.transformations).filter(({disabled, topic}) => !disabled && (topic ?? 'series') === 'series') as never,
    fieldConfig: {
      defaults: Object.fromEntries(Object.entries(settings).map(([id, value]) => [id, currentValue(id, value)])),
      overrides: list(overrides).filter(({matcher}) => matcher)
        .map(({matcher, properties}) => ({matcher, properties: list(properties).map(({id, value}) => ({id, value: currentValue(id, value)}))})),
    },
  }
}
