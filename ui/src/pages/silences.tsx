// Silences: what each mutes now, and those that were forgotten.
import {useState} from 'preact/hooks'

import {change, params, withParams} from '../address.ts'
import {alerting, refresh} from '../alert/alerts.ts'
import {SilenceForm} from '../alert/silence-form.tsx'
import {type Silence, endSilence, isAcknowledgement, matcherText} from '../alert/silences.ts'
import {whyNoWrite} from '../live.ts'
import {Button, Notice, Status} from '../parts/pieces.tsx'
import {isUtc} from '../parts/settings.ts'
import {dateTimeText, durationText} from '../parts/time.ts'

const DAY_MS = 86400e3

export function Silences() {
  const {silences: all, alerts} = alerting.value!
  const id = params.value.get('id')
  const silences = id ? all.filter(silence => silence.id === id) : all
  const [shown, setShown] = useState<Silence | 'new' | null>(null)
  const [fault, setFault] = useState('')
  const [current, over] = [silences.filter(silence => silence.status.state !== 'expired'), silences.filter(silence => silence.status.state === 'expired')]
  const mutes = (silence: Silence) => alerts.filter(alert => alert.silencedBy.includes(silence.id)).length
  const isForgotten = (silence: Silence) => silence.status.state === 'active' && !mutes(silence) && Date.now() - Date.parse(silence.startsAt) > DAY_MS
  const state = (silence: Silence) => silence.status.state === 'pending' ? <Status state="unknown">from {dateTimeText(Date.parse(silence.startsAt), isUtc.value)}</Status>
    : isForgotten(silence) ? <Status state="warning">forgotten?</Status> : <Status state="ok">{isAcknowledgement(silence) ? 'acknowledged' : 'active'}</Status>
  const table = (list: Silence[], isOver: boolean) => <div class="scroll" tabIndex={0} role="region" aria-label={isOver ? 'Ended silences' : 'Silences'}><table class="cards">
    <thead><tr>{!isOver && <th scope="col">State</th>}<th scope="col">Alerts with</th>{!isOver && <th scope="col" class="number">mutes</th>}
      <th scope="col">By</th><th scope="col">Comment</th><th scope="col">{isOver ? 'Ended' : 'Ends'}</th>
      <th scope="col"><span class="hidden">Change</span></th></tr></thead>
    <tbody>{list.map(silence => <tr key={silence.id}>
      {!isOver && <td>{state(silence)}</td>}
      <th scope="row" class="mono">{silence.matchers.map(matcherText).join(' ')}</th>
      {!isOver && <td class="number minor">{mutes(silence)}</td>}
      <td>{silence.createdBy}</td><td>{silence.comment}</td>
      <td title={dateTimeText(Date.parse(silence.endsAt), isUtc.value)}>{isOver ? dateTimeText(Date.parse(silence.endsAt), isUtc.value)
        : isAcknowledgement(silence) ? 'with its alert' : `in ${durationText(Date.parse(silence.endsAt) - Date.now())}`}</td>
      <td class="acts">{isOver ? <Button class="plain" onClick={() => setShown({...silence, id: '', annotations: isAcknowledgement(silence) ? undefined : silence.annotations})}>Again</Button> : <>
        {!isAcknowledgement(silence) && <Button class="plain" onClick={() => setShown(silence)}>Change</Button>}
        <Button class="plain" off={whyNoWrite.value} onClick={() => endSilence(silence.id).then(refresh).catch(error => setFault(String(error.message)))}>End</Button></>}</td>
    </tr>)}</tbody>
  </table></div>
  return <>
    <div class="row"><p>{id ? <>{silences.length ? 'Only the silence' : 'There is no silence'} {id}. <a href={withParams({id: null})}>Show all</a></>
      : current.length ? `${current.length} silence${current.length > 1 ? 's' : ''}.` : 'There are no silences.'}</p>
      <span class="space" /><Button class="main" off={whyNoWrite.value} onClick={() => setShown('new')}>New silence</Button></div>
    {fault && <Notice state="critical">{fault}</Notice>}
    {current.length > 0 && <section class="panel">{table(current, false)}</section>}
    {over.length > 0 && <details class="panel" open={!!id || undefined}><summary>{over.length} ended in the last 5 days</summary>{table(over, true)}</details>}
    {params.value.has('silence') && <SilenceForm wanted={params.value.get('silence')!} onClose={() => change({silence: null}, 'replace')} />}
    {shown && <SilenceForm silence={shown === 'new' ? undefined : shown} onClose={() => setShown(null)} />}
  </>
}
