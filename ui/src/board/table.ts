// The answers of a panel's queries as one table: a column for each label and each query, and Grafana's transformations of it.
import type {Labels} from '../parts/labels.ts'
import {patternOf} from './field.ts'
import type {RawTransformation} from './schema.ts'

export interface Cell {labels: Labels, refId: string, value: number | null}

export interface Column {
  /** As Grafana calls it: a label, `Value`, or `Value #A` among several queries. */
  name: string
  title: string
  /** Of a column of numbers. */
  refId?: string
}

export interface Table {columns: Column[], rows: Record<string, string | number | null | undefined>[]}

const JOINS = ['joinByField', 'seriesToColumns']
/** Those that [`tableOf`] does, or that change nothing of a table that is joined already. */
export const TABLE_TRANSFORMATIONS = [...JOINS, 'merge', 'labelsToFields', 'organize', 'filterFieldsByName', 'sortBy']

/** Series of different queries share a row when they agree in the labels that all queries have, or in the one that a join names. */
export function tableOf(cells: Cell[], refIds: string[], transformations: RawTransformation[]): Table {
  const names = [...new Set(cells.flatMap(({labels}) => Object.keys(labels)))].filter(name => name !== '__name__').sort()
  const answered = refIds.filter(refId => cells.some(cell => cell.refId === refId))
  const joined = transformations.find(({id}) => JOINS.includes(id))?.options?.byField
  const keys = names.includes(joined as string) ? [joined as string] : names.filter(name => answered.every(refId => cells.some(cell => cell.refId === refId && name in cell.labels)))
  const valueName = (refId: string) => refIds.length > 1 ? `Value #${refId}` : 'Value'
  const groups = new Map<string, Table['rows']>()
  for (const {labels, refId, value} of cells) {
    const key = JSON.stringify(keys.map(name => labels[name]))
    const group = groups.get(key) ?? groups.set(key, []).get(key)!
    const fits = group.filter(row => !(valueName(refId) in row) && (keys[0] === joined || names.every(name => !(name in row && name in labels) || row[name] === labels[name])))
    for (const row of fits.length ? fits : [group[group.push({}) - 1]]) Object.assign(row, {...labels, ...row, [valueName(refId)]: value})
  }
  const columns = [...names.map(name => ({name, title: name})), ...answered.map(refId => ({name: valueName(refId), title: valueName(refId), refId}))]
  return transformations.reduce(transformed, {columns, rows: [...groups.values()].flat()})
}

function transformed({columns, rows}: Table, {id, options = {}}: RawTransformation): Table {
  // After a join Grafana numbers the labels that several queries have: `job 1`, `job 2`.
  const of = <T>(name: string, {title}: Column) => { const all = (options[name] ?? {}) as Record<string, T>; return all[title] ?? all[`${title} 1`] }
  if (id === 'organize') {
    const isListed = Object.keys(options.includeByName ?? {}).length > 0
    const kept = columns.filter(column => !of('excludeByName', column) && (!isListed || of('includeByName', column)))
    const ordered = kept.toSorted((one, other) => (of<number>('indexByName', one) ?? 1e9) - (of<number>('indexByName', other) ?? 1e9))
    return {rows, columns: ordered.map(column => ({...column, title: of<string>('renameByName', column) || column.title}))}
  }
  if (id === 'filterFieldsByName') {
    const {include, exclude} = options as Record<string, {names?: string[], pattern?: string} | undefined>
    const has = (list: typeof include, {title}: Column) => [title, `${title} 1`].some(name => list?.names?.includes(name) || list?.pattern && patternOf(list.pattern).test(name))
    return {rows, columns: columns.filter(column => (!include?.names?.length && !include?.pattern || has(include, column)) && !has(exclude, column))}
  }
  const [{field, desc} = {}] = id === 'sortBy' ? (options.sort ?? []) as {field?: string, desc?: boolean}[] : []
  const name = columns.find(({title}) => title === field)?.name
  if (!name) return {columns, rows}
  const order = ({[name]: one}: Table['rows'][0], {[name]: other}: Table['rows'][0]) =>
    typeof one === 'string' ? one.localeCompare(String(other ?? '')) : (one ?? -Infinity) < Number(other ?? -Infinity) ? -1 : one === other ? 0 : 1
  return {columns, rows: rows.toSorted((one, other) => desc ? order(other, one) : order(one, other))}
}
