// Rules, alerts and silences as they are now. Two parts of the server tell of alerts: the rules when a condition began to
// hold, the alert manager who is told and what mutes them.
import {computed, signal} from '@preact/signals'
import {useEffect} from 'preact/hooks'

import {ask} from '../ask.ts'
import {changes} from '../live.ts'
import {type Labels, identity, visible} from '../parts/labels.ts'
import {ENDS_WITH_ALERT, type Silence, exactly, isAcknowledgement, putSilence} from './silences.ts'

export interface RuleAlert {
  labels: Labels
  annotations: Labels
  state: 'firing' | 'pending'
  activeAt: string
  value: string
}

export interface Rule {
  type: 'alerting' | 'recording'
  name: string
  query: string
  /** Seconds. */
  duration?: number
  keepFiringFor?: number
  labels?: Labels
  annotations?: Labels
  alerts?: RuleAlert[]
  state?: 'firing' | 'pending' | 'inactive' | 'unknown'
  health: string
  lastError?: string
  lastEvaluation: string
  evaluationTime: number
}

export interface RuleGroup {
  name: string
  file: string
  interval: number
  rules: Rule[]
}

interface SentAlert {
  labels: Labels
  annotations: Labels
  startsAt: string
  endsAt: string
  fingerprint: string
  receivers: {name: string}[]
  status: {state: 'active' | 'suppressed' | 'unprocessed', silencedBy: string[], inhibitedBy: string[], mutedBy?: string[]}
}

/** Alerts that are sent in one notification. */
export interface SentGroup {
  labels: Labels
  receiver: {name: string}
  alerts: SentAlert[]
}

/** One alert, merged from the rules and the alert manager. */
export interface Alert {
  /** The alert manager's fingerprint; until it is sent, a hash of its labels. */
  id: string
  /** That hash, once it has a fingerprint. */
  pendingId?: string
  labels: Labels
  annotations: Labels
  state: 'firing' | 'pending' | 'acknowledged' | 'silenced' | 'inhibited' | 'muted'
  sinceMs: number
  value: number | null
  receivers: string[]
  silencedBy: string[]
  /** Who acknowledged it. */
  owner: string | null
  rule: Rule | null
}

export interface Alerting {
  alerts: Alert[]
  groups: RuleGroup[]
  silences: Silence[]
  sent: SentGroup[]
  /** When they were fetched. */
  atMs: number
  /** The alert manager's part is missing. */
  fault: string | null
}

export const alerting = signal<Alerting | null>(null)
/** Why the last fetch failed. */
export const alertingFault = signal('')

export function join(groups: RuleGroup[], sent: SentAlert[], silences: Silence[]): Alert[] {
  const alerts = new Map<string, Alert>()
  for (const rule of groups.flatMap(group => group.rules)) {
    for (const alert of rule.alerts ?? []) {
      const labels = visible(alert.labels)
      const id = identity(labels)
      alerts.set(id, {
        id, labels, annotations: alert.annotations, state: alert.state, sinceMs: Date.parse(alert.activeAt),
        value: Number(alert.value), receivers: [], silencedBy: [], owner: null, rule,
      })
    }
  }
  const exact = new Set(sent.map(alert => identity(alert.labels)))
  // External labels join an alert when it is sent. So it is also looked for by the label names of each rule's alerts, the longest list first.
  const namesOfRules = [...new Set([...alerts.values()].map(({labels}) => Object.keys(labels).sort().join('\0')))].map(names => names.split('\0'))
    .sort((one, other) => other.length - one.length)
  const closest = (labels: Labels) => namesOfRules.filter(names => names.every(name => name in labels))
    .map(names => identity(Object.fromEntries(names.map(name => [name, labels[name]])))).find(id => alerts.has(id) && !exact.has(id))
  const merged = sent.map((alert): Alert => {
    const known = alerts.get(identity(alert.labels)) ?? alerts.get(closest(alert.labels) ?? '')
    const {silencedBy, inhibitedBy, mutedBy = []} = alert.status
    const owner = silences.find(silence => silencedBy.includes(silence.id) && isAcknowledgement(silence))?.createdBy ?? null
    alerts.delete(known?.id ?? '')
    return {
      id: alert.fingerprint, pendingId: known?.id, labels: alert.labels, annotations: alert.annotations, value: known?.value ?? null, rule: known?.rule ?? null, owner,
      state: owner !== null ? 'acknowledged' : silencedBy.length ? 'silenced' : inhibitedBy.length ? 'inhibited' : mutedBy.length ? 'muted' : 'firing',
      sinceMs: known?.sinceMs ?? Date.parse(alert.startsAt), receivers: alert.receivers.map(receiver => receiver.name), silencedBy,
    }
  })
  return [...alerts.values(), ...merged].sort((one, other) => other.sinceMs - one.sinceMs)
}

export async function refresh(): Promise<void> {
  let fault: string | null = null
  const missing = <T>(instead: T) => (error: Error) => { fault = error.message; return instead }
  const [groups, sent, silences] = await Promise.all([
    ask<{groups: RuleGroup[]}>('api/v1/rules').then(answer => answer.data.groups),
    ask<SentGroup[]>('api/v2/alerts/groups').then(answer => answer.data, missing([])),
    ask<Silence[]>('api/v2/silences').then(answer => answer.data, missing([])),
  ])
  // An alert is in a group for each route that it takes.
  const once = new Map(sent.flatMap(group => group.alerts).map(alert => [alert.fingerprint, alert]))
  alerting.value = {atMs: Date.now(), groups, silences, sent, fault, alerts: join(groups, [...once.values()], silences)}
}

/** The server announces most changes; polling finds the rest, such as a rule's error. */
const POLL_MS = 60_000
const POLL_FAULTY_MS = 5_000

/** Whether alerts may be missing or old. */
export const isAlertingFaulty = computed(() => !!(alertingFault.value || alerting.value?.fault))

/** Keeps the alerts fresh while a page shows them. */
export function useAlerting(): void {
  const told = changes.value
  useEffect(() => {
    let unanswered = 0
    const look = () => {
      if (document.hidden) return
      unanswered++
      refresh().then(() => '', error => String(error.message)).then(fault => { unanswered--; alertingFault.value = fault })
    }
    look()
    const timers = [setInterval(look, POLL_MS), setInterval(() => { if (isAlertingFaulty.peek() && !unanswered) look() }, POLL_FAULTY_MS)]
    document.addEventListener('visibilitychange', look)
    return () => { timers.forEach(clearInterval); document.removeEventListener('visibilitychange', look) }
  }, [told])
}

/** Longer than anybody works on one alert. It ends with the alert. */
const ACKNOWLEDGED_MS = 24 * 3600e3

/** Others see who takes care of it, and nobody is told again until it has ended. */
export async function acknowledge(alert: Alert, name: string): Promise<void> {
  await putSilence({
    matchers: exactly(alert.labels), endsMs: Date.now() + ACKNOWLEDGED_MS, createdBy: name || 'somebody', comment: 'Acknowledged',
    annotations: {[ENDS_WITH_ALERT]: alert.id},
  })
  await refresh()
}
