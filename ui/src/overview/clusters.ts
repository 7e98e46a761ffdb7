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
 * A group belongs with the labels that it shares with many other groups: the target's, not `mode` or `device`. The order of the groups is kept,
 * and the cluster of the first group comes first.
 */
export function clustered(groups: Group[]): Cluster[] {
  const counts = new Map<string, number>()
  const pairsOf = (group: Group) => Object.entries(group.shared)
  for (const pair of groups.flatMap(pairsOf)) counts.set(matcher(...pair), (counts.get(matcher(...pair)) ?? 0) + 1)
  const clusters = new Map<string, Cluster>()
  for (const group of groups) {
    const countOf = (pair: [string, string]) => counts.get(matcher(...pair))!
    const most = Math.max(...pairsOf(group).map(countOf))
    const common = pairsOf(group).filter(pair => ['job', 'instance'].includes(pair[0]) || countOf(pair) * 2 > most).sort()
    const key = JSON.stringify(common)
    if (!clusters.has(key)) clusters.set(key, {labels: Object.fromEntries(common), groups: []})
    clusters.get(key)!.groups.push(group)
  }
  return [...clusters.values()]
}
