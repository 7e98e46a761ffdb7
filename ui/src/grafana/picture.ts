// What a panel shows, as names, texts and colours: answers become frames, are transformed, get their settings, and are read by the kind of panel.
import {
  type DataFrame, type Field, FieldType, applyNullInsertThreshold, buildHistogram, fieldReducers, formattedValueToString, getDisplayProcessor, getFieldDisplayName,
  getFieldDisplayValues, getFieldSeriesColor, getFrameDisplayName, reduceField, sortDataFrame,
} from '@grafana/data'

import type {Answers} from '../board/answers.ts'
import type {Query} from '../board/model.ts'
import {framesOf} from './frames.ts'
import {type Setting, configured, interpolation, textOf, themeOf, transformed, zoneOf} from './library.ts'
import type {Current, Loose} from './migrate.ts'

export interface Value {
  /** Empty where the panel does not show it. */
  name: string
  text: string
  colour?: string
  /** From 0 to 1: of a bar's length, or of the circle. */
  share?: number
}

export interface Line {
  name: string
  colour: string
  /** In milliseconds. */
  times: number[]
  /** Null in a gap. */
  values: (number | null)[]
  field: Field
  /** The legend's numbers. */
  calculated: string[]
}

export interface Cell {text: string, colour?: string}
export interface Table {name: string, columns: {name: string, isNumber: boolean}[], rows: Cell[][], rowCount: number, footer: string[] | null}
/** A time in milliseconds during which the text stays the same. */
export interface State extends Cell {from: number, to: number}

export type Picture =
  | {kind: 'nothing', text: string}
  | {kind: 'numbers' | 'bars' | 'pie', values: Value[]}
  | {kind: 'lines', lines: Line[], calculations: string[]}
  | {kind: 'tables', tables: Table[]}
  | {kind: 'states', rows: {name: string, states: State[]}[]}

const ROWS_MAX = 500

const isNumber = ({type}: Field) => type === FieldType.number
const isTime = ({type}: Field) => type === FieldType.time
const isOverTime = ({fields, length}: DataFrame) => !length || length > 1 && fields.some(isTime) && fields.every(field => isTime(field) || isNumber(field))
const isShown = ({config}: Field) => !config.custom?.hidden && !config.custom?.hideFrom?.viz
const bounded = (share: number) => Math.min(1, Math.max(0, share || 0))
const nothing = (text: string): Picture => ({kind: 'nothing', text})

/** Throws when a transformation or an override cannot be applied. */
export async function pictureOf(panel: Current, queries: Query[], answered: Answers, setting: Setting): Promise<Picture> {
  const raw = framesOf(queries, answered, setting.variables)
  const frames = configured(raw.some(({length}) => length) ? await transformed(raw, panel.transformations, setting) : [], panel.fieldConfig, setting)
  if (['stat', 'gauge', 'bargauge'].includes(panel.type)) return numbers(panel, frames, setting)
  if (!frames.some(({length}) => length)) return nothing(panel.fieldConfig.defaults.noValue || 'No data')
  switch (panel.type) {
    case 'piechart': return pie(panel, frames, setting)
    case 'table': return {kind: 'tables', tables: frames.filter(({length}) => length).map((frame, at) => table(panel, frame, frames, at, setting))}
    case 'barchart': return frames.every(isOverTime) ? lines(panel, frames, answered, setting) : bars(panel, frames, setting)
    case 'histogram': return histogram(panel, frames, setting)
    case 'state-timeline': case 'status-history': return states(frames, answered)
    default: return lines(panel, frames, answered, setting)
  }
}

function reduced({options, fieldConfig}: Current, data: DataFrame[], setting: Setting) {
  const reduceOptions = {...options.reduceOptions, calcs: options.reduceOptions?.calcs ?? ['lastNotNull']}
  return getFieldDisplayValues({data, reduceOptions, fieldConfig, replaceVariables: interpolation(setting), theme: themeOf(setting), timeZone: zoneOf(setting)})
}

function numbers(panel: Current, frames: DataFrame[], setting: Setting): Picture {
  const {type, options: {textMode, colorMode}} = panel
  // A gauge of percentages goes from none to all, whatever the values are.
  for (const field of frames.flatMap(({fields}) => fields).filter(({config}) => type === 'gauge' && /^percent(unit)?$/.test(config.unit ?? ''))) {
    const [min, max] = [field.config.min ?? 0, field.config.max ?? (field.config.unit === 'percent' ? 100 : 1)]
    field.state = {...field.state, range: {min, max, delta: max - min}}
    field.display = getDisplayProcessor({field, theme: themeOf(setting), timeZone: zoneOf(setting)})
  }
  const all = reduced(panel, frames, setting)
  if (!all[0].view && all[0].display.text === 'No data') return nothing('No data')
  return {kind: type === 'stat' ? 'numbers' : 'bars', values: all.map(({display, field: {min, max, displayName}, view}) => {
    const [name, text] = [display.title ?? '', formattedValueToString(display)]
    if (type !== 'stat') return {name: all.length > 1 || displayName ? name : '', text, colour: display.color, share: view ? bounded((display.numeric - min!) / (max! - min!)) : 0}
    const isNamed = textMode === 'value_and_name' || (textMode ?? 'auto') === 'auto' && (all.length > 1 || !!displayName || !panel.title)
    return {name: isNamed ? name : '', text: textMode === 'none' ? '' : textMode === 'name' && view ? name : text, colour: colorMode === 'none' ? undefined : display.color}
  })}
}

function pie(panel: Current, frames: DataFrame[], setting: Setting): Picture {
  const all = reduced(panel, frames, setting).filter(({field, view}) => view && !field.custom?.hideFrom?.viz).map(({display}) => display)
  const sizeOf = ({numeric}: {numeric: number}) => numeric > 0 && Number.isFinite(numeric) ? numeric : 0
  const total = all.reduce((sum, display) => sum + sizeOf(display), 0)
  const values = all.sort((one, other) => sizeOf(other) - sizeOf(one))
    .map(display => ({name: display.title ?? '', text: formattedValueToString(display), colour: display.color, share: bounded(sizeOf(display) / total)}))
  return values.length ? {kind: 'pie', values} : nothing('No data')
}

function table({options}: Current, unsorted: DataFrame, frames: DataFrame[], index: number, setting: Setting): Table {
  const names = unsorted.fields.map(field => getFieldDisplayName(field, unsorted, frames))
  const [{displayName = '', desc = false} = {}] = options.sortBy ?? []
  const frame = names.includes(displayName) ? sortDataFrame(unsorted, names.indexOf(displayName), desc) : unsorted
  const columns = frame.fields.map((field, at) => ({field, name: names[at]})).filter(({field}) => isShown(field))
  const cellOf = (field: Field, row: number): Cell => {
    const display = field.display!(field.values[row])
    const mode = field.config.custom?.cellOptions?.type ?? field.config.custom?.displayMode ?? ''
    return {text: formattedValueToString(display), colour: /color|gauge|basic|pill/.test(mode) ? display.color : undefined}
  }
  const {show, reducer, fields}: Loose = options.footer ?? {}
  const footer = columns.map(({field, name}) => {
    const isChosen = show && isNumber(field) && (!fields?.length || fields.includes(name) || fields.includes(field.name))
    const calculations: string[] = field.config.custom?.footer?.reducers ?? (isChosen ? [reducer?.[0] ?? 'sum'] : [])
    return calculations.flatMap(id => fieldReducers.getIfExists(id) ?? []).map(({id, name}) => `${name} ${calculatedText(field, id, setting)}`).join(', ')
  })
  return {
    name: getFrameDisplayName(frame, index), columns: columns.map(({field, name}) => ({name, isNumber: isNumber(field)})), rowCount: frame.length,
    rows: Array.from({length: Math.min(ROWS_MAX, frame.length)}, (_, row) => columns.map(({field}) => cellOf(field, row))), footer: footer.some(text => text) ? footer : null,
  }
}

/** Counts have no unit, and a change in percent has its own. */
function calculatedText(field: Field, name: string, setting: Setting): string {
  const unit = name === 'diffperc' ? 'percent' : ['count', 'changeCount', 'distinctCount'].includes(name) ? 'none' : null
  const display = unit ? getDisplayProcessor({field: {...field, config: {...field.config, unit}}, theme: themeOf(setting)}) : field.display!
  return formattedValueToString(display(reduceField({field, reducers: [name]})[name]))
}

/** The fields that have a time, with null in their gaps. */
function overTime(frames: DataFrame[], {grid}: Answers, isWanted: (field: Field) => boolean) {
  return frames.filter(({fields}) => fields.some(isTime)).flatMap(frame => {
    const {fields} = applyNullInsertThreshold({frame, refFieldPseudoMin: grid.start * 1000, refFieldPseudoMax: grid.end * 1000})
    const time = fields.find(isTime)!
    return frame.fields.flatMap((own, at) => isWanted(own) ? [{name: getFieldDisplayName(own, frame, frames), time, field: {...own, values: fields[at].values}}] : [])
  })
}

function lines({options}: Current, frames: DataFrame[], answered: Answers, setting: Setting): Picture {
  const calculations = ((options.legend?.calcs ?? []) as string[]).flatMap(name => fieldReducers.getIfExists(name) ?? [])
  const all = overTime(frames, answered, isNumber).map(({name, time, field: own}, seriesIndex): Line => {
    const values = own.values.map(value => Number.isFinite(value) ? value : null)
    // Only the fields that are drawn take a colour of the palette.
    const field = {...own, values, state: {...own.state, calcs: undefined, seriesIndex}}
    return {name, colour: getFieldSeriesColor(field, themeOf(setting)).color, times: time.values, values, field, calculated: calculations.map(({id}) => calculatedText(field, id, setting))}
  }).filter(({field}) => isShown(field))
  if (!all.length) return nothing('There is nothing to draw: the answers have no visible numbers with a time.')
  return {kind: 'lines', lines: all, calculations: calculations.map(({name}) => name)}
}

function states(frames: DataFrame[], answered: Answers): Picture {
  const rows = overTime(frames, answered, field => !isTime(field) && isShown(field)).map(({name, time, field}) => {
    const all: State[] = []
    field.values.forEach((value, at) => {
      const [from, last] = [time.values[at], all.at(-1)]
      const state = {text: textOf(field, value), colour: field.display!(value).color, from, to: time.values[at + 1] ?? from + (time.config.interval ?? 0)}
      if (last && last.to === from && last.text === state.text && last.colour === state.colour) last.to = state.to
      else if (state.text) all.push(state)
    })
    return {name, states: all}
  })
  return rows.length ? {kind: 'states', rows} : nothing('There is nothing to draw: the answers have no time.')
}

/** A bar for each number of each row, named by the row's first text. */
function bars(panel: Current, frames: DataFrame[], setting: Setting): Picture {
  const values = frames.flatMap(frame => {
    const nameOf = (field: Field) => getFieldDisplayName(field, frame, frames)
    const named = (name?: string) => frame.fields.find(field => field.name === name || nameOf(field) === name)
    const category = named(panel.options.xField) ?? frame.fields.find(({type}) => type === FieldType.string) ?? frame.fields.find(isTime)
    const fields = frame.fields.filter(field => isNumber(field) && isShown(field) && field !== category)
    return (category?.values ?? []).flatMap((label, row) => fields.map((field, seriesIndex) => {
      const display = field.display!(field.values[row])
      const colouring = named(panel.options.colorByField)
      const isByValue = /^(thresholds|continuous)/.test(field.config.color?.mode ?? '')
      const colour = colouring?.display!(colouring.values[row]).color ?? (isByValue ? display.color : getFieldSeriesColor({...field, state: {...field.state, seriesIndex}}, themeOf(setting)).color)
      const name = [isTime(category!) && frame.length === 1 ? '' : textOf(category!, label), fields.length > 1 || frames.length > 1 || isTime(category!) ? nameOf(field) : '']
      return {name: name.filter(part => part).join(' · '), text: formattedValueToString(display), colour, share: display.numeric}
    }))
  })
  return values.length ? {kind: 'bars', values: ofLargest(values)} : nothing('There is nothing to draw: a bar chart needs a number and a text or a time.')
}

function ofLargest(values: (Value & {share: number})[]): Value[] {
  const largest = values.reduce((largest, {share}) => Number.isFinite(share) ? Math.max(largest, share) : largest, 0)
  return values.map(value => ({...value, share: bounded(value.share / largest)}))
}

/** How many samples lie in each bucket. */
function histogram({options}: Current, frames: DataFrame[], setting: Setting): Picture {
  const first = frames.flatMap(({fields}) => fields).find(isNumber)
  if (first?.labels?.le) return nothing('Not drawn: a panel of the kind “histogram” whose series are buckets already.')
  const built = first && buildHistogram(frames, options, themeOf(setting))
  if (!first || !built) return nothing('No data')
  const names = frames.flatMap(frame => frame.fields.filter(isNumber).map(field => getFieldDisplayName(field, frame, frames)))
  const values = built.xMin.values.flatMap((least, bucket) => built.counts.map((field, at) => ({
    name: `${textOf(first, least)} to ${textOf(first, built.xMax.values[bucket])}${built.counts.length > 1 ? ` · ${names[at]}` : ''}`,
    text: String(field.values[bucket]), colour: getFieldSeriesColor(field, themeOf(setting)).color, share: field.values[bucket],
  })))
  return {kind: 'bars', values: ofLargest(values.filter(({share}) => share))}
}
