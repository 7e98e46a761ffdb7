// The head of the first page: whether anything needs attention, and what.
import {computed, signal} from '@preact/signals'

import {isAlertingFaulty} from '../alert/alerts.ts'
import type {Target} from '../alert/targets.ts'
import type {Newest} from '../board/panel.tsx'
import {cluster, nodesAnswering} from '../live.ts'
import {Status} from '../parts/pieces.tsx'
import {isUtc, range} from '../parts/settings.ts'
import {timeText} from '../parts/time.ts'
import {valueText} from '../parts/unit.ts'
import {problemsOf} from './problems.tsx'
import './overview.css'

/** A graph whose newest value is at or above its warning level. */
export interface High extends Required<Newest> {
  job: string
  title: string
  /** Scrolls to the graph. */
  show(): void
}

/** By job. `isComplete`: all its graphs that have a warning level were answered. */
export const checked = signal<ReadonlyMap<string, {high: High[], isComplete: boolean}>>(new Map())

export const isAnyChecked = computed(() => [...checked.value.values()].some(job => job.isComplete))

const HIGH_SHOWN = 6

interface Props {
  /** Null until the server has answered. */
  alerts: {firing: number, acknowledged: number, failingRules: number} | null
  targets: Target[] | null
  refusals: number
  series: number | null
}

const counted = (count: number, one: string, many: string) => count ? [`${count} ${count === 1 ? one : many}`] : []

export function Headline({alerts, targets, refusals, series}: Props) {
  const jobs = [...checked.value.values()]
  const high = jobs.flatMap(job => job.high).sort((one, other) => Number(other.tone === 'critical') - Number(one.tone === 'critical'))
  const [up, down] = (['up', 'down'] as const).map(health => targets?.filter(target => target.health === health).length ?? 0)
  const nodes = nodesAnswering.value
  const silent = nodes ? nodes.all - nodes.up : 0
  const wrong = [
    ...silent ? counted(silent, 'Tern node does not answer', 'Tern nodes do not answer') : problemsOf(cluster.value?.nodes ?? []).length ? ['Tern has a problem'] : [],
    ...isAlertingFaulty.value && !silent ? ['the alerts cannot be read'] : [],
    ...counted(alerts?.firing ?? 0, 'alert is firing', 'alerts are firing'),
    ...counted(alerts?.failingRules ?? 0, 'rule fails', 'rules fail'),
    ...counted(down, 'target is down', 'targets are down'),
    ...refusals ? ['samples are refused'] : [],
    ...counted(high.length, 'value is too high', 'values are too high'),
  ]
  const [acknowledged] = counted(alerts?.acknowledged ?? 0, 'alert is acknowledged', 'alerts are acknowledged')
  const isChecked = jobs.length > 0 && jobs.every(job => job.isComplete)
  const calm = `${acknowledged ?? 'No alert is firing'}${isChecked ? ', and no graph on this page is above its warning level' : ''}.`
  const facts = [
    wrong.length > 0 && acknowledged,
    targets?.length && `${up} of ${targets.length} scrape targets are up`,
    nodes && (nodes.all === 1 ? 'Tern runs on one node' : `${nodes.up} of ${nodes.all} Tern nodes answer`),
    series !== null && `${valueText(series)} series are stored`,
  ]
  return <header class="headline">
    <h1 class="sentence">{wrong.length ? `Needs attention: ${wrong.join(', ')}.` : alerts && nodes ? calm : 'Asking the cluster…'}</h1>
    {high.length > 0 && <ul aria-label="Values that are too high">
      {!range.value.isLive && <li>At {timeText(range.value.endMs, isUtc.value)}:</li>}
      {high.slice(0, HIGH_SHOWN).map(({job, title, line, text, tone, show}, at) => <li key={at}>
        <button type="button" class={tone} title="Show its graph" onClick={show}>
          <Status state={tone}>{title}{line && ` (${line})`}: <strong>{text}</strong></Status> <span class="faint">in job {job}</span>
        </button>
      </li>)}
      {high.length > HIGH_SHOWN && <li>and {high.length - HIGH_SHOWN} more</li>}
    </ul>}
    <p class="faint">{facts.filter(fact => fact).join(' · ')}</p>
  </header>
}
