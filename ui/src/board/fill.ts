// Queries with the chosen values of a dashboard's variables.
import type {Range} from '../parts/time.ts'

export const ALL = '$__all'

export interface Variable {
  name: string
  title: string
  options: string[]
  chosen: string[]
  isMulti: boolean
  isShown: boolean
  /** Its values were written by people, not found in labels. */
  isLiteral?: boolean
  /** The value of the option "all"; empty: the options themselves. */
  all: string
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
  raw: values => values.join(','), csv: values => values.join(','), pipe: values => values.join('|'), text: values => values.join(' + '),
  regex: values => alternatives(values.map(value => inQuotes(inPattern(value)))), glob: values => values.length === 1 ? values[0] : `{${values.join(',')}}`,
  doublequote: values => values.map(value => `"${inQuotes(value)}"`).join(','), singlequote: values => values.map(value => `'${value.replaceAll("'", "\\'")}'`).join(','),
}

function replaced(text: string, variables: Variable[], fixed: Intervals, write: (variable: Variable, format?: string) => string): string {
  return text.replace(/\$(\w+)|\$\{(\w+)(?::(\w+))?\}|\[\[(\w+)(?::(\w+))?\]\]/g, (whole, plain?: string, braced?: string, format?: string, old?: string, oldFormat?: string) => {
    const name = plain ?? braced ?? old ?? ''
    if (Object.hasOwn(fixed, name)) return fixed[name]
    const variable = variables.find(variable => variable.name === name)
    return variable ? write(variable, format ?? oldFormat) : whole
  })
}

/** A query with the chosen values: one as it is, several as alternatives of a pattern. */
export function filled(text: string, variables: Variable[], fixed: Intervals = {}): string {
  return replaced(text, variables, fixed, (variable, format = '') => {
    if (variable.chosen.includes(ALL) && variable.all) return variable.all
    const values = valuesOf(variable)
    if (Object.hasOwn(FORMATS, format)) return FORMATS[format](values)
    if (variable.isMulti || variable.options.includes(ALL)) return FORMATS.regex(values)
    // A typed or listed value may be a part of a query, so its quotes are not escaped.
    return variable.isLiteral ? values[0] ?? '' : inQuotes(values[0] ?? '')
  })
}

/** A title, a legend or a text with the chosen values. */
export function named(text: string, variables: Variable[]): string {
  return replaced(text, variables, {}, ({chosen}) => chosen.includes(ALL) ? 'All' : chosen.join(' + '))
}
