// Variables of a dashboard: what can be chosen, and what is.
import {read} from '../ask.ts'
import {type Labels, quote} from '../parts/labels.ts'
import {type Range, durationMs} from '../parts/time.ts'
import {ALL, AUTO, type Variable, filled, intervals, plainly} from './fill.ts'
import type {RawVariable} from './schema.ts'

type Option = [value: string, text: string]

/** `/.*-(.+)/` keeps what its group matches, else all that matches at all; with the flag `g` each match. A group `text` names the option. */
function picked(values: string[], regex = ''): Option[] {
  if (!regex) return values.map(value => [value, value])
  const [, pattern = `^${regex}$`, flags = ''] = /^\/(.*)\/(\w*)$/.exec(regex) ?? []
  const expression = new RegExp(pattern, `${flags.replace('g', '')}g`)
  return values.flatMap((whole): Option[] => {
    const matches = [...whole.matchAll(expression)].slice(0, flags.includes('g') ? undefined : 1)
    const [value, text] = ['value', 'text'].map(name => matches.find(({groups}) => groups?.[name])?.groups![name])
    if (value ?? text) return [[(value ?? text)!, (text ?? value)!]]
    return matches.map(match => match.length > 1 ? match[1] ?? '' : whole).map(value => [value, value])
  })
}

const byCode = (one: string, other: string) => one < other ? -1 : one > other ? 1 : 0
const numberIn = (text: string) => Number(/\d+/.exec(text)?.[0] ?? -1)
const ORDERS: ((one: string, other: string) => number)[] = [
  byCode, (one, other) => numberIn(one) - numberIn(other), (one, other) => byCode(one.toLowerCase(), other.toLowerCase()),
  (one, other) => one.localeCompare(other, undefined, {numeric: true, sensitivity: 'base'}),
]

/** The order matters: the first option is chosen when no other is. */
function sorted(options: Option[], sort = 0): Option[] {
  const order = sort > 0 ? ORDERS.at((sort - 1) >> 1) : undefined
  const ascending = order ? options.toSorted(([, one], [, other]) => order(one, other)) : options
  return order && sort % 2 === 0 ? ascending.reverse() : ascending
}

const seriesText = ({__name__ = '', ...labels}: Labels) => `${__name__}{${Object.entries(labels).map(([name, value]) => `${name}="${value}"`).join(',')}}`

async function asked(query: string, range: Range): Promise<string[]> {
  const within = {start: range.startMs / 1000, end: range.endMs / 1000}
  const values = /^\s*label_values\(\s*(?:([\s\S]+),)?\s*([\w:.]+)\s*\)\s*$/.exec(query)
  if (values) return (await read<string[]>(`api/v1/label/${encodeURIComponent(values[2])}/values`, {...values[1] && {'match[]': values[1].trim()}, ...within})).data
  const metrics = /^\s*metrics\((.*)\)\s*$/.exec(query)
  if (metrics) return (await read<string[]>('api/v1/label/__name__/values', {'match[]': `{__name__=~${quote(`.*(${metrics[1]}).*`)}}`, ...within})).data
  const names = /^\s*label_names\((.*)\)\s*$/.exec(query)
  if (names) return (await read<string[]>('api/v1/labels', {...names[1] && {'match[]': `{__name__=~${quote(`.*(${names[1]}).*`)}}`}, ...within})).data
  const expr = /^\s*query_result\(([\s\S]*)\)\s*$/.exec(query)?.[1]
  if (!expr) return query.trim() ? (await read<Labels[]>('api/v1/series', {'match[]': query, ...within})).data.map(labels => seriesText(labels)) : []
  const {data: {result}} = await read<{result: {metric: Labels, value: [number, string]}[] | [number, string]}>('api/v1/query', {query: expr, time: within.end})
  if (typeof result[0] === 'number') return [String(result[1])]
  return (result as {metric: Labels, value: [number, string]}[]).map(({metric, value}) => `${seriesText(metric)} ${value[1]} ${value[0] * 1000}`)
}

/** The option "auto" of an interval: the range in `auto_count` parts. */
function automatic({auto_count = 30, auto_min = '10s'}: RawVariable, range: Range): string {
  return `${Math.round(Math.max((range.endMs - range.startMs) / auto_count, durationMs(auto_min) ?? 0, 1000) / 1000)}s`
}

const queryOf = ({query}: RawVariable) => typeof query === 'string' ? query : query?.query ?? ''

/** Each after those that it names, wherever they stand in the file. */
function inOrder(all: RawVariable[]): RawVariable[] {
  const [begun, ordered] = [new Set<RawVariable>(), [] as RawVariable[]]
  const visit = (raw: RawVariable) => {
    if (begun.has(raw)) return
    begun.add(raw)
    for (const [, name] of `${queryOf(raw)} ${raw.regex} ${raw.allValue}`.matchAll(/(?:\$\{?|\[\[)(\w+)/g)) all.filter(other => other.name === name).forEach(visit)
    ordered.push(raw)
  }
  all.forEach(visit)
  return ordered
}

async function optionsOf(raw: RawVariable, found: Variable[], range: Range): Promise<Option[]> {
  const query = queryOf(raw)
  if (raw.type === 'query') {
    const values = await asked(filled(query, found, intervals(range, 15)), range)
    // Values are escaped for a string of PromQL, and the pattern is none.
    return sorted(picked(values, raw.regex?.replace(/\$\w+|\$\{.*?\}|\[\[\w+\]\]/g, name => filled(name, found).replaceAll('\\\\', '\\'))), raw.sort)
  }
  if (raw.type === 'switch') return [raw.enabledValue ?? 'true', raw.disabledValue ?? 'false'].map(value => [value, value])
  if (!['custom', 'interval'].includes(raw.type)) return [[query, query]]
  const listed = filled(query, found).split(/(?<!\\),/).map(option => option.replaceAll('\\,', ',').trim().split(' : ')).filter(([text]) => text)
  return [...raw.type === 'interval' && raw.auto ? [[automatic(raw, range), 'auto'] as Option] : [], ...listed.map((parts): Option => [parts.at(-1)!.trim(), parts[0].trim()])]
}

/** `wanted` is what the address names. */
export async function resolve(all: RawVariable[], wanted: (name: string) => string[], range: Range): Promise<Variable[]> {
  const found: Variable[] = []
  for (const raw of inOrder(all)) {
    const common = {name: raw.name, title: raw.label || raw.name, isMulti: !!raw.multi, all: plainly(raw.allValue ?? '', found)}
    if (['datasource', 'adhoc', 'groupby'].includes(raw.type)) {
      const filters = raw.filters?.map(({key, operator, value}) => `${key}${operator}${quote(value)}`).join(', ')
      found.push({...common, options: [], chosen: raw.type === 'datasource' ? ['Tern'] : [], isShown: false, fault: filters && `its filters are not applied (${filters}).`})
      continue
    }
    const auto = raw.type === 'interval' && raw.auto ? automatic(raw, range) : undefined
    const present = (value: string) => auto && String(value).startsWith(AUTO) ? auto : value
    const saved = [typeof raw.current === 'string' ? raw.current : raw.current?.value ?? []].flat().map(present)
    let fault: string | undefined
    // If its query fails, a variable keeps the values of the file, so that the rest of the dashboard still works.
    const texts = new Map(await optionsOf(raw, found, range).catch(error => {
      fault = `it keeps the values of the file, because its query failed: ${error.message}`
      return saved.map((value): Option => [value, value])
    }))
    const options = [...raw.includeAll ? [ALL] : [], ...[...texts.keys()].filter(value => value !== ALL)]
    // The address may name any value, as a link to a pod that has gone does. A saved one that is no option came with the file from elsewhere.
    const isAllowed = (value: string) => options.includes(value) || raw.allowCustomValue !== false && value !== ALL && raw.type !== 'constant'
    const lists = [wanted(raw.name).map(present).filter(isAllowed), saved.filter(value => options.includes(value) || raw.type === 'textbox')]
    const chosen = lists.find(list => list.length) ?? options.slice(0, 1)
    found.push({...common, options, chosen, texts, auto, fault, isShown: raw.hide !== 2 && raw.type !== 'constant', isLiteral: raw.type !== 'query', isTyped: raw.type === 'textbox'})
  }
  const place = ({name}: Variable) => all.findIndex(raw => raw.name === name)
  return found.sort((one, other) => place(one) - place(other))
}
