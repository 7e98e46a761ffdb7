// Queries with the chosen values of a dashboard's variables.
import {type Range, durationMs} from '../parts/time.ts'

export const ALL = '$__all'
/** Stands for the interval that follows the range. Older files append the variable's name. */
export const AUTO = '$__auto'

export interface Variable {
  name: string
  title: string
  options: string[]
  chosen: string[]
  isMulti: boolean
  isShown: boolean
  /** Its values were written by people, not found in labels. */
  isLiteral?: boolean
  /** Its value is typed, not chosen. */
  isTyped?: boolean
  /** The value of the option "all"; empty: the options themselves. */
  all: string
  /** The present value of the option "auto". */
  auto?: string
  /** The names of options that are not shown by their value. */
  texts?: Map<string, string>
  /** Why it does not work as in Grafana. */
  fault?: string
}

export type Intervals = Record<string, string>

/** Those that a range, its step and the time between two samples give, all in seconds. */
export function intervals(range: Range, step: number, scrapeInterval = 15): Intervals {
  const seconds = Math.max(1, Math.round((range.endMs - range.startMs) / 1000))
  const rate = Math.max(4 * scrapeInterval, step + scrapeInterval)
  return {
    __interval: `${step}s`, __rate_interval: `${rate}s`, __interval_ms: String(step * 1000), __rate_interval_ms: String(rate * 1000), __range: `${seconds}s`,
    __range_s: String(seconds), __range_ms: String(seconds * 1000), __from: String(range.startMs), __to: String(range.endMs),
  }
}

/** The chosen values; for "all" the options. */
export function valuesOf({chosen, options}: Variable): string[] {
  return chosen.includes(ALL) ? options.filter(option => option !== ALL) : chosen
}

const inQuotes = (value: string) => value.replace(/[\\"]/g, '\\$&')
const inPattern = (value: string) => value.replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
const alternatives = (values: string[]) => values.length === 1 ? values[0] : `(${values.join('|')})`

/** `${name:format}` */
const FORMATS: Record<string, (values: string[]) => string> = {
  raw: values => values.join(','), csv: values => values.join(','), pipe: values => values.join('|'),
  regex: values => alternatives(values.map(value => inQuotes(inPattern(value)))), glob: values => values.length === 1 ? values[0] : `{${values.join(',')}}`,
  doublequote: values => values.map(value => `"${inQuotes(value)}"`).join(','), singlequote: values => values.map(value => `'${value.replaceAll("'", "\\'")}'`).join(','),
}

function replaced(text: string, variables: Variable[], fixed: Intervals, write: (variable: Variable, format?: string) => string): string {
  return text.replace(/\$(\w+)|\$\{(\w+)(?::([\w:]+))?\}|\[\[(\w+)(?::(\w+))?\]\]/g, (whole, plain?: string, braced?: string, format?: string, old?: string, oldFormat?: string) => {
    const name = plain ?? braced ?? old ?? ''
    if (format === 'date:seconds' && Object.hasOwn(fixed, name)) return String(Math.floor(Number(fixed[name]) / 1000))
    if (Object.hasOwn(fixed, name)) return fixed[name]
    const variable = variables.find(variable => variable.name === name)
    return variable ? write(variable, format ?? oldFormat) : whole
  })
}

/** A query with the chosen values: one as it is, several as alternatives of a pattern. */
export function filled(text: string, variables: Variable[], fixed: Intervals = {}): string {
  return replaced(text, variables, fixed, (variable, format = '') => {
    if (format === 'text') return named(`$${variable.name}`, [variable])
    if (variable.chosen.includes(ALL) && variable.all) return variable.all
    const values = valuesOf(variable)
    if (Object.hasOwn(FORMATS, format)) return FORMATS[format](values)
    if (variable.isMulti || variable.options.includes(ALL)) return FORMATS.regex(values)
    // A typed or listed value may be a part of a query, so its quotes are not escaped.
    return variable.isLiteral ? values[0] ?? '' : inQuotes(values[0] ?? '')
  })
}

/** A legend or a setting with the chosen values, which are not escaped. */
export function plainly(text: string, variables: Variable[]): string {
  return replaced(text, variables, {}, (variable, format = 'glob') => format === 'text' ? named(`$${variable.name}`, [variable])
    : variable.chosen.includes(ALL) && variable.all || FORMATS[Object.hasOwn(FORMATS, format) ? format : 'glob'](valuesOf(variable)))
}

/** A title or a text with the chosen values. */
export function named(text: string, variables: Variable[]): string {
  return replaced(text, variables, {}, ({chosen, texts}) => chosen.includes(ALL) ? 'All' : chosen.map(value => texts?.get(value) ?? value).join(' + '))
}

/** `>1m` or `$variable` in seconds; 0 where it names no duration. */
export const secondsOf = (interval: string, variables: Variable[]) => (durationMs(filled(interval, variables).replace(/^>/, '').replace(/^\d+$/, '$&s')) ?? 0) / 1000
