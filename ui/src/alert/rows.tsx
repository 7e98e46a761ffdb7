// Alerts, one line each.
import {useState} from 'preact/hooks'

import {to} from '../address.ts'
import {whyNoWrite} from '../live.ts'
import {Button, LabelList, Notice, type State, Status} from '../parts/pieces.tsx'
import type {Labels} from '../parts/labels.ts'
import {isUtc} from '../parts/settings.ts'
import {agoText, dateTimeText} from '../parts/time.ts'
import {type Alert, acknowledge, refresh} from './alerts.ts'
import {SilenceForm, author} from './silence-form.tsx'
import {endSilence} from './silences.ts'
import './alerts.css'

export function severityOf(labels: Labels = {}): State {
  return /critical|page|error/.test(labels.severity ?? '') ? 'critical' : 'warning'
}

export function stateOf(alert: Alert): State {
  if (alert.state === 'firing') return severityOf(alert.labels)
  return alert.state === 'pending' ? 'unknown' : 'ok'
}

const stateText = (alert: Alert) => alert.owner !== null ? `${alert.owner} has it` : alert.state

/** What can be done about an alert. */
export function Acts({alert, onSilence, onFault}: {alert: Alert, onSilence: () => void, onFault: (fault: string) => void}) {
  const act = (work: Promise<unknown>) => work.then(() => onFault(''), error => onFault(String(error.message)))
  if (alert.state === 'pending') return null
  return <span class="acts">
    {alert.state === 'firing' && <Button class="plain" off={whyNoWrite.value} title="Others see that you take care of it; ends with the alert (a)"
      onClick={() => act(acknowledge(alert, author()))}>Acknowledge</Button>}
    {alert.state === 'firing' && <Button class="plain" title="Silence (s)" onClick={onSilence}>Silence</Button>}
    {alert.silencedBy.length > 0 && <Button class="plain" off={whyNoWrite.value} title="People are told again"
      onClick={() => act(Promise.all(alert.silencedBy.map(endSilence)).then(refresh))}>{alert.owner !== null ? 'Give back' : 'End silence'}</Button>}
  </span>
}

export function AlertRows({alerts}: {alerts: Alert[]}) {
  const [silencing, setSilencing] = useState<Alert | null>(null)
  const [fault, setFault] = useState('')
  const key = (event: KeyboardEvent, alert: Alert) => {
    const row = event.currentTarget as HTMLElement
    const action = {
      a: () => {
        if (alert.state === 'firing' && !whyNoWrite.value) acknowledge(alert, author()).catch(error => setFault(String(error.message)))
      },
      s: () => setSilencing(alert),
      Enter: () => row.querySelector('a')?.click(),
    }[event.key]
    if (!action || event.target !== row) return
    event.preventDefault()
    event.stopPropagation()
    action()
  }
  return <>
    {fault && <Notice state="critical">{fault}</Notice>}
    <ul class="alerts">{alerts.map(alert => <li key={alert.id} tabIndex={0} data-row onKeyDown={event => key(event, alert)}>
      <Status state={stateOf(alert)}>{stateText(alert)}</Status>
      <span class="what"><a href={to(`alerts/${alert.id}`)}><strong>{alert.labels.alertname}</strong></a> {alert.annotations.summary
        ?? alert.annotations.description} <LabelList labels={alert.labels} without={{alertname: '', severity: ''}} /></span>
      <span class="faint receivers">{alert.receivers.length > 0 && `notifies ${alert.receivers.join(', ')}`}</span>
      <time title={dateTimeText(alert.sinceMs, isUtc.value)}>began {agoText(alert.sinceMs)}</time>
      <Acts alert={alert} onSilence={() => setSilencing(alert)} onFault={setFault} />
    </li>)}</ul>
    {silencing && <SilenceForm labels={silencing.labels} onClose={() => setSilencing(null)} />}
  </>
}
