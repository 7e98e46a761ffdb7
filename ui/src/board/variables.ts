// Variables of a dashboard: what can be chosen, and what is.
import {read} from '../ask.ts'
import {quote} from '../parts/labels.ts'
import {type Range, durationMs} from '../parts/time.ts'
import {ALL, type Variable, filled, intervals} from './fill.ts'
import type {RawVariable} from './schema.ts'

/** `/.*-(.+)/` keeps what its group matches, else what matches at all. */
function picked(values: string[], regex = ''): string[] {
  const [, pattern = regex, flags = ''] = /^\/(.*)\/(\w*)$/.exec(regex) ?? []
  if (!pattern) return values
  const expression = new RegExp(pattern, flags.replace('g', ''))
  return [...new Set(values.flatMap(value => { const match = expression.exec(value); return match ? [match.groups?.value ?? match[1] ?? match[0]] : [] }))]
}

async function asked(query: string, range: Range): Promise<string[]> {
  const within = {start: range.startMs / 1000, end: range.endMs / 1000}
  const values = /^\s*label_values\(\s*(?:([\s\S]+),)?\s*([\w:.]+)\s*\)\s*$/.exec(query)
  if (values) return (await read<string[]>(`api/v1/label/${encodeURIComponent(values[2])}/values`, {...values[1] && {'match[]': values[1].trim()}, ...within})).data
  const metrics = /^\s*metrics\((.*)\)\s*$/.exec(query)
  if (metrics) return (await read<string[]>('api/v1/label/__name__/values', {'match[]': `{__name__=~${quote(`.*(${metrics[1]}).*`)}}`, ...within})).data
  if (/^\s*label_names\(/.test(query)) return (await read<string[]>('api/v1/labels', within)).data
  const expr = /^\s*query_result\(([\s\S]*)\)\s*$/.exec(query)?.[1]
  if (!expr) return []
  const {data} = await read<{result: {metric: Record<string, string>, value: [number, string]}[]}>('api/v1/query', {query: expr, time: within.end})
  return data.result.map(({metric: {__name__ = '', ...labels}, value}) =>
    `${__name__}{${Object.entries(labels).map(([name, value]) => `${name}=${quote(value)}`).join(',')}} ${value[1]}`)
}

/** The option "auto" of an interval: the range in `auto_count` parts. */
function automatic({auto_count = 30, auto_min = '10s'}: RawVariable, range: Range): string {
  return `${Math.round(Math.max((range.endMs - range.startMs) / auto_count, durationMs(auto_min) ?? 0, 1000) / 1000)}s`
}

/** One after the other, because later ones ask with the values of earlier ones. `wanted` is what the address names. */
export async function resolve(all: RawVariable[], wanted: (name: string) => string[], range: Range): Promise<Variable[]> {
  const found: Variable[] = []
  for (const raw of all) {
    if (['datasource', 'adhoc', 'groupby'].includes(raw.type)) continue
    const query = typeof raw.query === 'string' ? raw.query : raw.query?.query ?? ''
    const listed = () => query.split(/(?<!\\),/).map(option => option.replaceAll('\\,', ',').trim().split(' : ').pop()!).filter(option => option)
    const saved = [raw.current?.value ?? []].flat()
    // If its query fails, a variable keeps the values of the file, so that the rest of the dashboard still works.
    const values = raw.type === 'query' ? await asked(filled(query, found, intervals(range, 15)), range).then(values => picked(values, filled(raw.regex ?? '', found).replaceAll('\\\\', '\\'))).catch(() => saved)
      : ['custom', 'interval'].includes(raw.type) ? [...raw.type === 'interval' && raw.auto ? [automatic(raw, range)] : [], ...listed()] : [query]
    const options = [...raw.includeAll ? [ALL] : [], ...values.filter(value => value !== ALL)]
    // The address may name any value, as a link to a pod that has gone does. A saved one that is no option came with the file from elsewhere.
    const isAllowed = (value: string) => options.includes(value) || raw.allowCustomValue !== false && value !== ALL && raw.type !== 'constant'
    const lists = [wanted(raw.name).filter(isAllowed), saved.filter(value => options.includes(value) || raw.type === 'textbox')]
    const chosen = lists.find(list => list.length) ?? options.slice(0, 1)
    found.push({name: raw.name, title: raw.label || raw.name, options, chosen, isMulti: !!raw.multi, isShown: raw.hide !== 2 && raw.type !== 'constant',
      isLiteral: raw.type !== 'query', all: raw.allValue ?? ''})
  }
  return found
}
