// What Grafana shows for a panel and its answers, by its published libraries: @grafana/data whole, the frames of @grafana/prometheus, and the
// migrations and legends of @grafana/ui. Grafana's server and its panels are not on npm; the few lines that stand for them are marked.
import {execFileSync} from 'node:child_process'
import {existsSync, mkdirSync} from 'node:fs'
import {createRequire} from 'node:module'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import type {Answers} from '../../src/board/answers.ts'
import type {Query} from '../../src/board/model.ts'
import type {Loose} from '../../src/grafana/migrate.ts'

const require = createRequire(import.meta.url)
const data = require('@grafana/data')
const VERSION = require('@grafana/data/package.json').version

/** Names that one file of a package declares. The whole packages would install React and hundreds more, so each file gets only the imports that it uses here. */
function published(name: string, file: string, wanted: string): Loose {
  const folder = join(tmpdir(), 'tern-grafana-packages')
  const archive = join(folder, `grafana-${name}-${VERSION}.tgz`)
  mkdirSync(folder, {recursive: true})
  if (!existsSync(archive)) execFileSync('npm', ['pack', '--silent', `@grafana/${name}@${VERSION}`], {cwd: folder})
  const code = execFileSync('tar', ['xzOf', archive, `package/dist/esm/${file}`], {encoding: 'utf8'})
    .replace(/^import (\{.*\}) from '(lodash|@grafana\/data|@grafana\/schema)';$/gm, `const $1 = require('$2');`).replace(/^(import|export) .*$/gm, '')
  return new Function('require', 'createLogger', 'attachDebugger', `${code}\nreturn {${wanted}}`)(require, () => ({}), () => {})
}

const {transformV2} = published('prometheus', 'result_transformer.mjs', 'transformV2')
const {getDisplayValuesForCalcs} = published('ui', 'components/uPlot/utils.mjs', 'getDisplayValuesForCalcs')
const single = published('ui', 'components/SingleStatShared/SingleStatBaseOptions.mjs', 'sharedSingleStatPanelChangedHandler, sharedSingleStatMigrationHandler')

const theme = data.createTheme({colors: {mode: 'dark'}})
const text = data.formattedValueToString
const hex = (colour?: string) => colour && data.colorManipulator.asHexString(colour).toLowerCase()

data.standardTransformersRegistry.setInit(() => [...new Set<Loose>(Object.values(data.standardTransformers))].map(one => ({...one, transformation: async () => one})))

/** Stands for Grafana's server: a frame for each series, named by the legend. */
function served({refId, legend}: Query, at: number, {series, grids, queries}: Answers): Loose[] {
  if (!series[at].length) return [{refId, fields: [], length: 0}]
  return series[at].map(({metric, values}) => {
    const {__name__, ...rest} = metric
    const inside = Object.entries(rest).map(([name, value]) => `${name}="${value}"`).join(', ')
    let name = __name__ && !inside ? __name__ : `${__name__ ?? ''}{${inside}}`
    if (legend === '__auto') name = Object.keys(metric).length ? '' : name
    else if (legend) name = legend.replace(/\{\{\s*(.+?)\s*\}\}/g, (_, label) => metric[label] ?? '')
    const samples = values.map((value, step) => [(grids[at].start + step * grids[at].step) * 1000, value]).filter(([, value]) => value !== null)
    return data.createDataFrame({refId, meta: {type: 'timeseries-multi'}, fields: [
      {name: 'Time', type: 'time', config: {interval: grids[at].step * 1000}, values: samples.map(([time]) => time)},
      {name: __name__ ?? 'Value', type: 'number', labels: {...metric}, config: name ? {displayNameFromDS: name === '{}' ? queries[at] : name} : {}, values: samples.map(([, value]) => value)},
    ]})
  })
}

/** Stands for Grafana's application: the settings that every panel has, with their defaults. */
function registry(panel: Loose) {
  const custom = [...Object.keys(panel.fieldConfig.defaults.custom ?? {}).map(name => `custom.${name}`),
    ...panel.fieldConfig.overrides.flatMap(({properties}: Loose) => properties?.map(({id}: Loose) => id) ?? []).filter((id: string) => id.startsWith('custom.'))]
  const same = data.identityOverrideProcessor
  const thresholds = (value: Loose) => value?.steps?.length ? {...value, steps: value.steps.with(0, {...value.steps[0], value: -Infinity})} : undefined
  const all = {
    unit: same, min: data.numberOverrideProcessor, max: data.numberOverrideProcessor, decimals: data.numberOverrideProcessor, fieldMinMax: same, noValue: same, color: same,
    displayName: data.displayNameOverrideProcessor, mappings: same, thresholds, ...Object.fromEntries(custom.map(id => [id, same])),
  }
  return new data.FieldConfigOptionsRegistry(() => Object.entries(all).map(([id, process]) => ({
    id, name: id, path: id.replace('custom.', ''), isCustom: id.startsWith('custom.'), process, shouldApply: ({type}: Loose) => process !== data.numberOverrideProcessor || type === 'number',
  })))
}

/** `migrated` is the page's own form of the panel. It is used where Grafana's migration is not on npm. */
export function loaded(raw: Loose, migrated: Loose): {panel: Loose, isOwnMigration: boolean} {
  const hasOldMappings = /"type":[12]\b/.test(JSON.stringify(raw.fieldConfig ?? raw.options ?? {}))
  const isJoined = raw.type === 'table' && migrated.transformations.length > (raw.transformations?.length ?? 0)
  if (raw.type !== 'singlestat' && (raw.type !== migrated.type || raw.styles || isJoined || hasOldMappings)) return {panel: migrated, isOwnMigration: true}
  const panel: Loose = {options: {}, ...structuredClone(raw)}
  if (raw.type === 'singlestat') {
    const colorMode = raw.colorBackground || raw.colorValue ? 'value' : 'none'
    Object.assign(panel, {type: raw.gauge?.show ? 'gauge' : 'stat', fieldConfig: undefined})
    panel.options = {...single.sharedSingleStatPanelChangedHandler(panel, 'singlestat', {angular: raw}), colorMode, textMode: raw.valueName === 'name' ? 'name' : 'auto'}
  } else if (['stat', 'gauge', 'bargauge'].includes(raw.type)) {
    panel.options = single.sharedSingleStatMigrationHandler(panel)
  }
  const {defaults = {}, overrides = []} = panel.fieldConfig ?? {}
  // The library throws for negative decimals, which old files have.
  if (defaults.decimals < 0) defaults.decimals = 0
  for (const property of overrides.flatMap(({properties}: Loose) => properties ?? [])) if (property.id === 'decimals' && property.value < 0) property.value = 0
  defaults.thresholds ??= {mode: 'absolute', steps: [{color: 'green'}, {color: 'red', value: 80}]}
  defaults.thresholds.steps ??= []
  if (!defaults.color?.mode) defaults.color = {mode: ['timeseries', 'piechart'].includes(panel.type) ? 'palette-classic' : 'thresholds'}
  return {panel: {...panel, fieldConfig: {defaults, overrides}}, isOwnMigration: false}
}

/** A line for each value, series or row: name, texts, colours. Null for a kind of panel whose numbers no library gives. */
export async function judged(panel: Loose, queries: Query[], answered: Answers): Promise<string[][] | null> {
  if (!['stat', 'gauge', 'bargauge', 'piechart', 'timeseries', 'table'].includes(panel.type)) return null
  const targets = queries.map(({refId, legend, format}) => ({refId, legendFormat: legend, format}))
  const response = transformV2({data: queries.flatMap((query, at) => served(query, at, answered))}, {targets}, {})
  const transformed: Loose[] = await new Promise((next, error) => data.transformDataFrame(panel.transformations ?? [], response.data).subscribe({next, error}))
  const common = {fieldConfig: panel.fieldConfig, replaceVariables: (name: string) => name, theme, timeZone: 'utc'}
  const frames: Loose[] = data.applyFieldOverrides({...common, data: transformed, fieldConfigRegistry: registry(panel)})
  if (panel.type === 'timeseries') return legend(panel, frames, answered)
  if (panel.type === 'table') return frames.filter(({length}) => length).flatMap(frame => rows(panel, frame, frames))
  const reduceOptions = {...panel.options.reduceOptions, calcs: panel.options.reduceOptions?.calcs ?? ['lastNotNull']}
  for (const field of frames.flatMap(({fields}) => fields).filter(({config}) => panel.type === 'gauge' && ['percent', 'percentunit'].includes(config.unit))) {
    const [min, max] = [field.config.min ?? 0, field.config.max ?? (field.config.unit === 'percent' ? 100 : 1)]
    field.state.range = {min, max, delta: max - min}
    field.display = data.getDisplayProcessor({field, theme})
  }
  const values: Loose[] = data.getFieldDisplayValues({...common, data: frames, reduceOptions})
  return values.filter(({view, display, field}) => panel.type === 'piechart' ? view && !field.custom?.hideFrom?.viz : view || display.text !== 'No data')
    .map(({display}) => [display.title ?? '', text(display), hex(display.color)])
}

const isVisible = ({config: {custom}}: Loose) => !custom?.hidden && !custom?.hideFrom?.viz

function legend(panel: Loose, frames: Loose[], {grid}: Answers): string[][] {
  let seriesIndex = 0
  return frames.filter(({fields, length}) => length && fields.some(({type}: Loose) => type === 'time')).flatMap(frame => {
    const {fields} = data.applyNullInsertThreshold({frame, refFieldPseudoMin: grid.start * 1000, refFieldPseudoMax: grid.end * 1000})
    return frame.fields.flatMap((own: Loose, at: number) => {
      if (own.type !== 'number') return []
      const field = {...own, values: fields[at].values.map((value: number) => Number.isFinite(value) ? value : null), state: {...own.state, calcs: undefined, seriesIndex: seriesIndex++}}
      const calculated = getDisplayValuesForCalcs(panel.options.legend?.calcs?.filter((name: string) => data.fieldReducers.getIfExists(name)), field, theme).map(text)
      const name = data.getFieldDisplayName(own, frame, frames)
      return isVisible(own) ? [[name, text(own.display(field.values[0])), ...calculated, hex(data.getFieldSeriesColor(field, theme).color)]] : []
    })
  })
}

function rows(panel: Loose, frame: Loose, frames: Loose[]): string[][] {
  const names = frame.fields.map((field: Loose) => data.getFieldDisplayName(field, frame, frames))
  const [by] = panel.options.sortBy ?? []
  const {fields} = names.includes(by?.displayName) ? data.sortDataFrame(frame, names.indexOf(by.displayName), by.desc) : frame
  const cell = ({display, values, config: {custom}}: Loose, row: number) => {
    const isColoured = !/^(auto|json-view|image|sparkline|data-links|actions|markdown|)$/.test(custom?.cellOptions?.type ?? custom?.displayMode ?? '')
    return `${text(display(values[row]))}${isColoured ? ` ${hex(display(values[row]).color)}` : ''}`
  }
  return [names.filter((_: string, at: number) => isVisible(fields[at])), ...Array.from({length: frame.length}, (_, row) => fields.filter(isVisible).map((field: Loose) => cell(field, row)))]
}

export {hex, text}
