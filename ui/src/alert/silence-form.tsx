// The form for a silence, with a preview of what it mutes now and what it would have muted.
import {useEffect, useState} from 'preact/hooks'

import {account, whyNoWrite} from '../live.ts'
import {Button, Choice, Dialog, Notice} from '../parts/pieces.tsx'
import {type Labels, seriesName} from '../parts/labels.ts'
import {alerting, refresh} from './alerts.ts'
import {history, mutedBy} from './history.ts'
import {type Silence, exactly, matches, matchersText, putSilence, readMatchers} from './silences.ts'

const HOURS: [string, string][] = [['1', '1 h'], ['4', '4 h'], ['12', '12 h'], ['24', '1 day'], ['168', '1 week']]
/** The choice that leaves the end of a silence as it is. */
const KEPT: [string, string] = ['kept', 'as it is']
const WEEK_MS = 7 * 86400e3

/** The account's name, else the name that was last typed here. */
export function author(): string {
  return account.value?.name?.replace(/^(user|token) /, '') ?? localStorage.getItem('tern.name') ?? ''
}

/** A new one for `labels` or the matchers of a link (`wanted`), or a change of `silence`; without an id, that one again. */
export function SilenceForm({labels = {}, wanted, silence, onClose}: {labels?: Labels, wanted?: string, silence?: Silence, onClose: () => void}) {
  const [text, setText] = useState(matchersText(silence?.matchers ?? readMatchers(wanted ?? '') ?? exactly(labels)) || wanted || '')
  const [hours, setHours] = useState(silence?.id ? KEPT[0] : '4')
  const [name, setName] = useState(silence?.createdBy ?? author())
  const [comment, setComment] = useState(silence?.comment ?? '')
  const [fault, setFault] = useState('')
  const matchers = readMatchers(text)
  const muted = matchers ? (alerting.value?.alerts ?? []).filter(alert => alert.state !== 'pending' && matches(matchers, alert.labels)) : []
  const submit = (event: Event) => {
    event.preventDefault()
    if (!silence) localStorage.setItem('tern.name', name)
    const startsMs = silence?.id ? Date.parse(silence.startsAt) : Date.now()
    const endsMs = hours === KEPT[0] ? Date.parse(silence!.endsAt) : Math.max(Date.now(), startsMs) + Number(hours) * 3600e3
    putSilence({id: silence?.id, matchers: matchers!, startsMs, endsMs, createdBy: name, comment, annotations: silence?.annotations})
      .then(refresh).then(onClose, error => setFault(String(error.message)))
  }
  const off = whyNoWrite.value ?? (!matchers ? 'the conditions cannot be read' : !name.trim() ? 'needs a name' : null)
  return <Dialog title={silence?.id ? 'Change a silence' : 'Silence'} onClose={onClose} wide>
    <form class="stack" onSubmit={submit}>
      {fault && <Notice state="critical">{fault}</Notice>}
      <label class="field">Alerts with<textarea class="mono" rows={Math.max(3, text.split('\n').length)} value={text} aria-invalid={!matchers}
        placeholder={'alertname="DiskFull"\ninstance=~"db-.*"'} onInput={event => setText(event.currentTarget.value)} /></label>
      <div class="field">{silence?.status.state === 'active' ? 'From now for' : 'For'}<Choice name="For" value={hours} onChange={setHours} options={silence?.id ? [KEPT, ...HOURS] : HOURS} /></div>
      <label class="field">Comment<input value={comment} placeholder="Why, and what is being done" onInput={event => setComment(event.currentTarget.value)} /></label>
      <label class="field">Name<input value={name} onInput={event => setName(event.currentTarget.value)} /></label>
      <section aria-label="Preview"><h3>{muted.length === 0 ? 'Mutes no alert now.' : `Mutes ${muted.length} alert${muted.length > 1 ? 's' : ''} now:`}</h3>
        <ul>{muted.slice(0, 10).map(alert => <li key={alert.id} class="mono" data-muted={alert.id}>{seriesName(alert.labels)}</li>)}</ul>
        {muted.length > 10 && <p class="faint">and {muted.length - 10} more</p>}
        {matchers && <LastWeek text={text} />}
      </section>
      <Button type="submit" class="main" off={off}>{silence?.id ? 'Save' : 'Silence'}</Button>
    </form>
  </Dialog>
}

function LastWeek({text}: {text: string}) {
  const [found, setFound] = useState<{alerts: number, notifications: number} | null>(null)
  useEffect(() => {
    const control = new AbortController()
    const sinceMs = Date.now() - WEEK_MS
    const timer = setTimeout(() => {
      history(readMatchers(text) ?? [], sinceMs, control.signal).then(episodes => setFound({alerts: episodes.length, notifications: mutedBy(episodes, sinceMs)}),
        () => setFound(null))
    }, 300)
    return () => { clearTimeout(timer); control.abort() }
  }, [text])
  if (!found) return null
  const plural = (count: number, word: string) => `${count} ${word}${count === 1 ? '' : 's'}`
  return <p class="faint">In the last 7 days {plural(found.alerts, 'alert')} like that fired, and {plural(found.notifications, 'notification')} would not have been sent.</p>
}
