// Alerts: what fires, what fired, and the tabs about rules, silences and routes.
import {useEffect, useState} from 'preact/hooks'

import {change, params, path, to, withParams} from '../address.ts'
import {type Alert, alerting, alertingFault, isAlertingFaulty, useAlerting} from '../alert/alerts.ts'
import {type Episode, history} from '../alert/history.ts'
import {AlertRows} from '../alert/rows.tsx'
import {changes, isMajorityThere} from '../live.ts'
import {later} from '../parts/later.tsx'
import {Choice, LabelList, Notice} from '../parts/pieces.tsx'
import {passes} from '../parts/filters.ts'
import {isUtc} from '../parts/settings.ts'
import {agoText, durationText, timeText} from '../parts/time.ts'

const Way = later(() => import('./alert.tsx').then(({Way}) => Way))
const Rules = later(() => import('./rules.tsx').then(({Rules}) => Rules))
const Silences = later(() => import('./silences.tsx').then(({Silences}) => Silences))
const Routes = later(() => import('./routes.tsx').then(({Routes}) => Routes))

type Tab = 'alerts' | 'rules' | 'silences' | 'routes'

export function Alerts() {
  useAlerting()
  const id = path.value.split('/')[1]
  const state = alerting.value
  const fault = alertingFault.value && <Notice state="critical">{isMajorityThere.value ? alertingFault.value
    : 'Most nodes do not answer. Until they do, no rule is evaluated and nobody is told of alerts.'}{state && ` What is shown is as of ${timeText(state.atMs, isUtc.value)}.`}</Notice>
  if (!state) return <><h1>Alerts</h1>{fault || <p class="faint">…</p>}</>
  const faults = <>{fault}{state.fault && <Notice state="warning">The alert manager does not answer: {state.fault} What the rules say is shown.</Notice>}</>
  if (id) return <>{faults}<Way key={id} id={id} /></>
  const tab = (params.value.get('tab') ?? 'alerts') as Tab
  const receiver = params.value.get('receiver')
  return <>
    <h1 class="hidden">Alerts</h1>
    <Choice name="Show" value={tab} onChange={tab => change({tab: tab === 'alerts' ? null : tab})}
      options={[['alerts', 'Alerts'], ['rules', 'Rules'], ['silences', 'Silences'], ['routes', 'Routes']]} />
    {faults}
    {tab === 'alerts' && receiver && <p>Only the current alerts for the receiver {receiver}. <a href={withParams({receiver: null})}>Show all</a></p>}
    {tab === 'alerts' && <Active isAll={!receiver} alerts={state.alerts.filter(alert => passes(alert.labels) && (!receiver || alert.receivers.includes(receiver)))} />}
    {tab === 'rules' && <Rules />}
    {tab === 'silences' && <Silences />}
    {tab === 'routes' && <Routes />}
  </>
}

const MUTED: Alert['state'][] = ['acknowledged', 'silenced', 'inhibited', 'muted']
const DAY_MS = 86400e3

function Active({alerts, isAll}: {alerts: Alert[], isAll: boolean}) {
  const [past, setPast] = useState<Episode[] | null>(null)
  useEffect(() => { history([], Date.now() - DAY_MS).then(setPast, () => {}) }, [changes.value])
  const over = past?.filter(episode => isAll && episode.endsAt && passes(episode.labels)) ?? []
  const part = (title: string, states: Alert['state'][]) => {
    const own = alerts.filter(alert => states.includes(alert.state))
    return own.length > 0 && <section class="panel"><h2>{own.length} {title}</h2><AlertRows alerts={own} /></section>
  }
  const isQuiet = !isAlertingFaulty.value && alerts.every(alert => alert.state === 'pending')
  return <>
    {isQuiet && <Notice state="ok">No alerts fire{isAll ? '' : ' for it'}.{over[0] && <> Last: <a href={to(`alerts/${over[0].fingerprint}`)}>{over[0].labels.alertname}</a>,
      resolved {agoText(Date.parse(over[0].endsAt!))}.</>}</Notice>}
    {part('firing', ['firing'])}{part('pending', ['pending'])}{part('that nobody is told of', MUTED)}
    {over.length > 0 && <section class="panel"><h2>{over.length} resolved in the last 24 hours</h2>
      <ul class="alerts">{over.slice(0, 100).map(episode => <li key={episode.fingerprint + episode.startsAt}>
        <span class="what"><a href={to(`alerts/${episode.fingerprint}`)}>{episode.labels.alertname}</a> <LabelList labels={episode.labels} without={{alertname: '', severity: ''}} /></span>
        <span class="faint">{timeText(Date.parse(episode.startsAt), isUtc.value)} for {durationText(Date.parse(episode.endsAt!) - Date.parse(episode.startsAt))}</span>
      </li>)}</ul></section>}
  </>
}
