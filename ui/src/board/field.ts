// How a number of a panel is shown: its overrides, value mappings, unit and threshold.
import {type Measure, valueText} from '../parts/unit.ts'
import {type Panel, measureIn} from './model.ts'
import type {RawField, RawMapping, RawOverride} from './schema.ts'

/** The page has three colours that can be read on both backgrounds. */
export type Tone = 'ok' | 'warning' | 'critical' | undefined

export interface Shown {text: string, tone: Tone}

interface Result {text?: string, color?: string}

/** `/a.*b/i`, or a pattern for the whole text. One that cannot be read matches nothing. */
export function patternOf(text: string): RegExp {
  const [, pattern = `^${text}$`, flags = ''] = /^\/(.*)\/([imsy]*)g?$/.exec(text) ?? []
  try {
    return new RegExp(pattern, flags)
  } catch {
    return /(?!)/
  }
}

function applies({matcher: {id, options} = {}}: RawOverride, name: string, refId: string): boolean {
  if (id === 'byName') return options === name
  if (id === 'byRegexp') return patternOf(String(options)).test(name)
  if (id === 'byNames') return !!(options as {names?: string[]}).names?.includes(name) === ((options as {mode?: string}).mode !== 'exclude')
  return id === 'byFrameRefID' && options === refId
}

/** The settings of one series or column. */
export function fieldOf({field, overrides}: Pick<Panel, 'field' | 'overrides'>, name: string, refId: string): RawField {
  const properties = overrides.filter(override => applies(override, name, refId)).flatMap(override => override.properties ?? [])
  return {...field, ...Object.fromEntries(properties.map(({id, value}) => [id, value]))}
}

function mapped({type, options = {}, ...old}: RawMapping, value: number | null): Result | undefined {
  const isWithin = (from: unknown, to: unknown) => {
    const [least, most] = [parseFloat(String(from)), parseFloat(String(to))]
    return value !== null && !Number.isNaN(value) && !(value < least) && !(value > most)
  }
  const result = options.result as Result | undefined
  switch (type) {
    case 'value': return value === null || !Object.hasOwn(options, String(value)) ? undefined : options[String(value)] as Result
    case 'range': return isWithin(options.from, options.to) ? result : undefined
    case 'special': return String(options.match).split('+').includes(value === null ? 'null' : Number.isNaN(value) ? 'nan' : '?') ? result : undefined
    case 1: return (value === null ? old.value === 'null' : parseFloat(old.value ?? '') === value) ? old : undefined
    case 2: return (old.from === 'null' ? value === null : isWithin(old.from, old.to)) ? old : undefined
  }
}

function toneOf(colour = ''): Tone {
  const [red, green, blue] = /^#[\da-f]{6}/i.test(colour) ? [1, 3, 5].map(at => parseInt(colour.slice(at, at + 2), 16)) : colour.match(/[\d.]+/g)?.map(Number) ?? []
  if (colour.endsWith('green') || green > red + 20 && green > blue + 20) return 'ok'
  if (/(orange|yellow)$/.test(colour) || red > blue + 60 && green > red * 0.45) return 'warning'
  return colour.endsWith('red') || red > green + 60 && red > blue + 60 ? 'critical' : undefined
}

function thresholdOf({thresholds, color, min = 0, max = 100}: RawField, value: number): string | undefined {
  if (color?.mode && color.mode !== 'thresholds') return undefined
  const compared = thresholds?.mode === 'percentage' ? (value - min) / (max - min) * 100 : value
  // The first step has no bound, whatever it says.
  return thresholds?.steps?.findLast((step, at) => at === 0 || compared >= (step.value ?? -Infinity))?.color
}

/** `value` is as the query gave it; null: there is none. `measure` holds where the file names no unit. */
export function shown(field: RawField, value: number | null, measure: Measure): Shown {
  const result = field.mappings?.map(mapping => mapped(mapping, value)).find(result => result)
  const unit = measureIn(field.unit ?? '') ?? {measure, factor: 1}
  const text = result?.text || (value === null ? field.noValue ?? '' : valueText(value * unit.factor, unit.measure))
  return {text, tone: toneOf(result?.color ?? (value === null ? undefined : thresholdOf(field, value)))}
}
