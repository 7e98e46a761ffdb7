// Answers for any query, the same each time: series with the labels that the panel names, values of all sizes, gaps, NaN, and no series at all.
import {readFileSync, readdirSync} from 'node:fs'
import {join} from 'node:path'
import {crc32} from 'node:zlib'

import type {Grid, Series} from '../../src/graph/matrix.ts'

/** The names and texts of the dashboards in the folder that `DASHBOARDS` names. */
export function dashboards(): [string, string][] {
  const folder = process.env.DASHBOARDS
  if (!folder) throw new Error('Name a folder of dashboards: make dashboards FOLDER=…')
  return readdirSync(folder).filter(name => name.endsWith('.json')).sort().map(name => [name, readFileSync(join(folder, name), 'utf8')])
}

/** `hints` is text in which `{{label}}` and `/^label$/` name more labels. */
export function invented(expr: string, hints: string, {start, end, step}: Grid): Series[] {
  let seed = crc32(expr) % 2147483646 + 1
  const random = (below: number) => (seed = seed * 16807 % 2147483647) % below
  const named = [...expr.matchAll(/\bby\s*\(([^)]*)\)/gi), ...hints.matchAll(/\{\{\s*(\w+)\s*\}\}|\/\^(\w+)\$\//g)].flatMap(match => (match[1] ?? match[2]).match(/\w+/g) ?? [])
  const metric = /^\s*([a-zA-Z_:][\w:]*)\s*(\{[^}]*\})?\s*$/.exec(expr)?.[1]
  const isAggregated = /^\W*(sum|avg|min|max|count)\b/.test(expr)
  const names = [...new Set([...named, ...isAggregated ? [] : ['instance', 'job']])].filter(name => !/^(Value|__name__)$/.test(name)).sort()
    .filter(name => name !== 'le' || !expr.includes('histogram_quantile'))
  const count = random(25) === 0 ? 0 : names.length ? 2 + random(2) : 1
  const size = [0, 0, 1, 1, 100, 100, 1e4, 1e7, 1e10, 1e-3, -100][random(11)]
  // The buckets of a histogram are scraped together, so none has a gap of its own.
  const gap = names.includes('le') ? 0 : null
  const value = () => random(30) === 1 ? NaN : random(20) === 0 ? gap : size ? size * random(1000) / 997 : random(3)
  return Array.from({length: count}, (_, at) => {
    const values = Array.from({length: Math.round((end - start) / step) + 1}, value)
    const labels = names.map(name => [name, name === 'le' ? ['0.1', '2.5', '+Inf'][at] : name === 'job' ? 'job' : `${name}-${at}`])
    return {metric: {...metric && {__name__: metric}, ...Object.fromEntries(labels)}, values: values.with(0, values[0] ?? 1)}
  })
}
