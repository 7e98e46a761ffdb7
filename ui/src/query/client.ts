// Names for completion. Everything is asked by prefix and bounded, so that 150 000 metrics cost what 100 do.
import type {PrometheusClient} from '@prometheus-io/codemirror-promql'

import {ask, read} from '../ask.ts'
import {extraFilters} from '../parts/filters.ts'
import {quote, selector} from '../parts/labels.ts'

export interface Metadata {type: string, help: string, unit: string}

const LIMIT = 100
/** As many descriptions as fit one answer of reasonable size. */
const DESCRIBED_MAX = 2000

const described = new Map<string, Promise<Metadata | null>>()
let first: Promise<Record<string, Metadata[]>> | null = null

/** The families a metric's series may be described under. */
function families(metric: string): string[] {
  const family = metric.replace(/_(bucket|count|sum|total|created|info)$/, '')
  return family === metric ? [metric] : [metric, family]
}

/** Type, help and unit of a metric; null when nobody described it. */
export async function describe(metric: string): Promise<Metadata | null> {
  first ??= ask<Record<string, Metadata[]>>('api/v1/metadata', {limit: DESCRIBED_MAX, limit_per_metric: 1}).then(answer => answer.data)
  const known = await first.catch(() => { first = null; return {} as Record<string, Metadata[]> })
  const found = families(metric).find(name => known[name])
  if (found) return known[found][0]
  if (Object.keys(known).length < DESCRIBED_MAX) return null
  let one = described.get(metric)
  if (!one) described.set(metric, one = describeOne(metric))
  return one
}

async function describeOne(metric: string): Promise<Metadata | null> {
  for (const name of families(metric)) {
    const answer = await ask<Record<string, Metadata[]>>('api/v1/metadata', {metric: name, limit_per_metric: 1})
    if (answer.data[name]) return answer.data[name][0]
  }
  return null
}

/** Drops the cached metadata, so that new metrics are described. */
export function forget(): void {
  first = null
}

export async function metricNames(text: string, isPrefix: boolean, limit = LIMIT, signal?: AbortSignal): Promise<string[]> {
  const pattern = text.replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
  const match = text ? {'match[]': `{__name__=~${quote(`${isPrefix ? '' : '.*'}${pattern}.*`)}}`} : {}
  return (await read<string[]>('api/v1/label/__name__/values', {...match, ...extraFilters.peek(), limit}, {signal})).data
}

/** Of the metrics that are offered now. */
let offered: Record<string, Metadata[]> = {}
/** So many fit a list; the others are found by typing on. */
const OFFERED_DESCRIBED = 30

const within = (metric?: string) => metric ? {'match[]': selector(metric)} : {}

export const client: PrometheusClient = {
  async metricNames(prefix) {
    const names = await metricNames(prefix ?? '', true)
    const described = await Promise.all(names.slice(0, OFFERED_DESCRIBED).map(async name => [name, await describe(name).catch(() => null)] as const))
    offered = Object.fromEntries(described.flatMap(([name, metadata]) => metadata ? [[name, [metadata]]] : []))
    return names
  },
  /** Asked right after the names. */
  async metricMetadata() { return offered },
  async labelNames(metric) {
    return (await read<string[]>('api/v1/labels', {...within(metric), ...extraFilters.peek()})).data
  },
  async labelValues(label, metric) {
    const path = `api/v1/label/${encodeURIComponent(label)}/values`
    return (await read<string[]>(path, {...within(metric), ...extraFilters.peek(), limit: LIMIT})).data
  },
  async series(metric) {
    const answer = await read<Record<string, string>[]>('api/v1/series', {'match[]': selector(metric), ...extraFilters.peek(), limit: LIMIT})
    return answer.data.map(labels => new Map(Object.entries(labels)))
  },
  async flags() { return {} },
}
