// What `api/v1/series/moved` answers, and its metrics grouped by the labels that they share.
import {type Labels, matcher} from '../parts/labels.ts'

/** The series of one metric that moved in one direction. */
export interface Group {
  metric: string
  direction: 'rose' | 'fell' | 'began' | 'ended' | 'restarted'
  score: number
  series: number
  /** What most of them have. */
  shared: Labels
  strongest: {labels: Labels, isRate: boolean, before?: number, after?: number}
}

export interface Movements {compared: number, moved: number, groups: Group[]}

export interface Cluster {labels: Labels, groups: Group[]}

/**
 * A group of one instance belongs to that instance. Any other belongs with its job and the labels that it shares with many other metrics, such as
 * `version` or `zone` rather than `mode`. The order of the groups is kept, and the cluster of the first group comes first.
 */
export function clustered(groups: Group[]): Cluster[] {
  const metrics = new Map<string, Set<string>>()
  for (const {metric, shared} of groups) {
    for (const pair of Object.entries(shared).map(pair => matcher(...pair))) metrics.set(pair, (metrics.get(pair) ?? new Set()).add(metric))
  }
  const countOf = (pair: [string, string]) => metrics.get(matcher(...pair))!.size
  const clusters = new Map<string, Cluster>()
  for (const group of groups) {
    const pairs = Object.entries(group.shared)
    const most = Math.max(...pairs.map(countOf))
    const common = pairs.filter(pair => ['job', 'instance'].includes(pair[0]) || !group.shared.instance && countOf(pair) * 2 > most).sort()
    const key = JSON.stringify(common)
    if (!clusters.has(key)) clusters.set(key, {labels: Object.fromEntries(common), groups: []})
    clusters.get(key)!.groups.push(group)
  }
  return [...clusters.values()]
}
