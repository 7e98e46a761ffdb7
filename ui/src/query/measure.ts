// The unit of a query's answer, from the names of its metrics and the functions around them. A light reading of the text:
// the parser comes with the editor, after the first graph.
import {isHeat} from '../graph/heat.ts'
import type {Series} from '../graph/matrix.ts'
import {type Measure, PLAIN, type Unit, unitOfMetric} from '../parts/unit.ts'

/** Functions whose result does not have the unit of their argument. */
const UNITLESS = /^(count|group|histogram_count|histogram_stdvar|stdvar|changes|resets|absent|present|sgn|ln|log2|log10|sqrt|exp|minute|hour|days?|month|year)(_|$)/
const RATES = ['rate', 'irate', 'deriv']
/** Of a rate of buckets they give what was measured, not a rate of it. */
const OF_HISTOGRAMS = ['histogram_quantile', 'histogram_avg', 'histogram_stddev', 'histogram_quantiles']

/** PromQL's binary operators, from the lowest precedence up. A sign is none, nor is the minus of `1e-3` and `offset -5m`. */
const OPERATORS = [/(?<=[\s#])or\b/gi, /(?<=[\s#])(and|unless)\b/gi, /[=!<>]=|[<>]/g, /(?<=[\w.#]\s*)(?<!\b[\d.]+e|\boffset\s*)[+-]/gi, /[*/%]|(?<=[\s#])atan2\b/gi, /\^/g]

/** No time in seconds since 1970 is as small, but a duration such as `lookup_time_seconds` is. */
const TIME_MIN = 1e8

/** The answer, if it is known, corrects what the names suggest: a quotient above 1 is no share. Where the unit is in doubt, there is none. */
export function measureOf(query: string, answer: Series[] = []): Measure {
  const measure = measureOfText(query, isHeat(answer))
  const exceeds = (limit: number) => answer.some(({values}) => values.some(value => Number.isFinite(value) && Math.abs(value!) > limit))
  if (measure.unit === 'time' && answer.length && !exceeds(TIME_MIN)) return {...measure, unit: 's'}
  return measure.unit === '%' && exceeds(1) ? PLAIN : measure
}

/** Of several queries in one graph: that of a heatmap, or the one that all have. */
export function commonMeasure(queries: string[], answers: Series[][] = []): Measure {
  const all = queries.map((query, at) => measureOf(query, answers[at]))
  return all[answers.findIndex(isHeat)] ?? all.find(first => all.every(({unit, isRate}) => unit === first.unit && isRate === first.isRate)) ?? PLAIN
}

/** With `isHistogram`, buckets stand for what was observed, and not for how often. */
function measureOfText(query: string, isHistogram: boolean): Measure {
  const text = unwrapped(query.trim())
  const parts = divided(text)
  if (parts) return measureOfOperation(...parts, isHistogram)
  const call = /^([a-z_0-9]+)\s*(?:(?:by|without)\s*\([^)]*\)\s*)?\(/i.exec(text)
  if (!call) return {unit: unitIn(text, isHistogram), isRate: false}
  const name = call[1].toLowerCase()
  if (name === 'time' || name === 'timestamp') return {unit: 'time', isRate: false}
  if (name === 'histogram_fraction') return {unit: '%', isRate: false}
  if (UNITLESS.test(name)) return {unit: '', isRate: name === 'histogram_count' && /\bi?rate\s*\(/.test(text)}
  const inside = text.slice(call[0].length, closing(text, call[0].length - 1))
  const inner = measureOfText(lastArgument(inside, name), isHistogram || OF_HISTOGRAMS.includes(name))
  if (OF_HISTOGRAMS.includes(name)) return {...inner, isRate: false}
  return RATES.includes(name) ? {...inner, isRate: true} : inner
}

/** Also `(1024 * 1024)`: no word in it begins with a letter. */
const isNumber = (text: string) => !/(^|[^\w.])[a-z_:{]/i.test(text)

function measureOfOperation(first: string, operator: string, second: string, isHistogram: boolean): Measure {
  const [left, right] = [first, second].map(side => measureOfText(side, isHistogram))
  const hasNumber = isNumber(first) || isNumber(second)
  switch (operator) {
    case 'bool': case '%': case '^': case 'atan2': return PLAIN
    // Scaled by a number, bytes may be bits, a share percent, and a rate one per minute.
    case '*': return hasNumber ? PLAIN : left.unit === '%' && right.unit ? right : left
    case '/': {
      if (hasNumber) return PLAIN
      const isRate = left.isRate && !right.isRate
      if (left.unit !== right.unit) return {unit: right.unit === '' ? left.unit : '', isRate}
      const isMean = /_sum\b/.test(first) && /_count\b/.test(second)
      return {unit: left.isRate === right.isRate && !isMean ? '%' : '', isRate}
    }
    default: return operator === '-' && left.unit === 'time' && !hasNumber ? {unit: 's', isRate: false} : isNumber(first) ? right : left
  }
}

function unitIn(text: string, isHistogram: boolean): Unit {
  const name = /^\s*([a-zA-Z_:][a-zA-Z0-9_:]*)/.exec(text)?.[1] ?? /__name__\s*=\s*"([^"]*)"/.exec(text)?.[1] ?? /^\{\s*"([^"]*)"/.exec(text)?.[1]
  return name ? unitOfMetric(isHistogram ? name.replace(/_bucket$/, '') : name) : ''
}

/** Positions outside of brackets and quotes. */
function* outside(text: string): Generator<[number, string]> {
  let depth = 0
  let quote = ''
  for (let at = 0; at < text.length; at++) {
    const character = text[at]
    if (quote) {
      if (character === '\\') at++
      else if (character === quote) quote = ''
    } else if ('"\'`'.includes(character)) quote = character
    else if ('([{'.includes(character)) depth++
    else if (')]}'.includes(character)) depth--
    else if (depth === 0) yield [at, character]
  }
}

/** The operator that is applied last, between its two sides. A comparison that gives 0 or 1 is `bool`. */
function divided(text: string): [string, string, string] | null {
  const masked = new Array<string>(text.length).fill('#')
  for (const [at, character] of outside(text)) masked[at] = character
  const top = masked.join('')
  const found = OPERATORS.map(operators => [...top.matchAll(operators)].at(-1)).find(match => match)
  if (!found) return null
  const [, bool, second] = /^\s*(bool\b)?\s*(?:(?:on|ignoring)\s*\([^)]*\)\s*)?(?:group_(?:left|right)\s*(?:\([^)]*\))?)?([^]*)/i.exec(text.slice(found.index + found[0].length))!
  return [text.slice(0, found.index).trim(), (bool ?? found[0]).toLowerCase(), second.trim()]
}

function lastArgument(inside: string, name: string): string {
  if (['label_replace', 'label_join', 'round', 'clamp', 'clamp_min', 'clamp_max'].includes(name)) {
    const comma = [...outside(inside)].find(([, character]) => character === ',')
    return comma ? inside.slice(0, comma[0]) : inside
  }
  const commas = [...outside(inside)].filter(([, character]) => character === ',')
  return commas.length ? inside.slice(commas[commas.length - 1][0] + 1) : inside
}

function closing(text: string, open: number): number {
  let depth = 0
  for (let at = open; at < text.length; at++) {
    if (text[at] === '(') depth++
    if (text[at] === ')' && --depth === 0) return at
  }
  return text.length
}

function unwrapped(text: string): string {
  return text.startsWith('(') && closing(text, 0) === text.length - 1 ? unwrapped(text.slice(1, -1).trim()) : text
}
