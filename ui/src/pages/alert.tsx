// One alert: its value against its threshold, since when it fires, its notifications, and the alerts that began with it.
import {useEffect, useState} from 'preact/hooks'

import {go, to} from '../address.ts'
import {type Alert, type Rule, alerting} from '../alert/alerts.ts'
import {type Episode, type Notification, historyOf, next, routeText} from '../alert/history.ts'
import {Acts, AlertRows, stateOf} from '../alert/rows.tsx'
import {SilenceForm} from '../alert/silence-form.tsx'
import {read} from '../ask.ts'
import {changes} from '../live.ts'
import {Graph, type GraphData} from '../graph/graph.tsx'
import type {Mark} from '../graph/chart.ts'
import {type RawSeries, onGrid} from '../graph/matrix.ts'
import {LabelList, Notice, Status} from '../parts/pieces.tsx'
import type {Labels} from '../parts/labels.ts'
import {isUtc} from '../parts/settings.ts'
import {agoText, dateTimeText, durationText, grid as gridOf, timeText} from '../parts/time.ts'
import {valueText} from '../parts/unit.ts'
import {measureOf} from '../query/measure.ts'

const HISTORY_MS = 30 * 86400e3
const POLL_MS = 15_000

export function Way({id}: {id: string}) {
  const {alerts, groups} = alerting.value!
  const alert = alerts.find(alert => alert.id === id || alert.pendingId === id) ?? null
  useEffect(() => { if (alert && alert.id !== id) go(to(`alerts/${alert.id}`), 'replace') }, [alert?.id])
  const [episodes, setEpisodes] = useState<Episode[] | null>(null)
  const [fault, setFault] = useState('')
  useEffect(() => {
    const control = new AbortController()
    const look = () => historyOf(id, alert?.labels ?? null, Date.now() - HISTORY_MS, control.signal).then(setEpisodes, error => {
      if (!control.signal.aborted) { setEpisodes(episodes => episodes ?? []); setFault(`What was sent is not known: ${error.message}`) }
    })
    look()
    const timer = setInterval(look, POLL_MS)
    return () => { control.abort(); clearInterval(timer) }
  }, [id, alert === null, changes.value])
  const newest = episodes?.[0]
  const labels = alert?.labels ?? newest?.labels
  if (!labels) {
    return episodes === null ? <><h1>Alert</h1><p class="faint">…</p></>
      : <><h1>This alert is not known</h1><p>It has not fired in the last 30 days. <a href={to('alerts')}>All alerts</a></p></>
  }
  const sinceMs = alert?.sinceMs ?? Date.parse(newest!.startsAt)
  const endMs = alert || !newest?.endsAt ? null : Date.parse(newest.endsAt)
  const rule = alert?.rule ?? groups.flatMap(group => group.rules).find(rule => rule.type === 'alerting' && rule.name === labels.alertname) ?? null
  const near = alerts.filter(other => other.id !== id && Math.abs(other.sinceMs - sinceMs) < 5 * 60e3)
  return <>
    <header class="row"><Head alert={alert} labels={labels} sinceMs={sinceMs} endMs={endMs} onFault={setFault} /></header>
    {fault && <Notice state="warning">{fault}</Notice>}
    <Annotations annotations={alert?.annotations ?? rule?.annotations ?? {}} />
    <section class="panel"><LabelList labels={labels} />{rule
      ? <Measured labels={labels} sinceMs={sinceMs} endMs={endMs} rule={rule} /> : <p class="faint">It came from another server, which has its rule.</p>}</section>
    <Told episodes={episodes} alert={alert} />
    {near.length > 0 && <section class="panel"><h2>Began within 5 minutes</h2><AlertRows alerts={near} /></section>}
    {(episodes?.length ?? 0) > 1 && <section class="panel"><h2>Fired {episodes!.length} times in the last 30 days</h2><ul>{episodes!.slice(0, 20).map(episode =>
      <li key={episode.startsAt}>{dateTimeText(Date.parse(episode.startsAt), isUtc.value)} {episode.endsAt
        ? `for ${durationText(Date.parse(episode.endsAt) - Date.parse(episode.startsAt))}` : 'until now'}</li>)}</ul></section>}
  </>
}

function Head({alert, labels, sinceMs, endMs, onFault}: {alert: Alert | null, labels: Labels, sinceMs: number, endMs: number | null, onFault: (fault: string) => void}) {
  const [isSilencing, setSilencing] = useState(false)
  const name = <strong>{labels.alertname}</strong>
  return <>
    <h1 class="sentence">{alert
      ? <><Status state={stateOf(alert)}>{name}</Status> {alert.owner !== null ? `fires, and ${alert.owner} has it` : alert.state === 'firing' ? 'fires' : `is ${alert.state}`}, since{' '}
        <time title={dateTimeText(sinceMs, isUtc.value)}>{timeText(sinceMs, isUtc.value)}</time>, {agoText(sinceMs)}{alert.value !== null && <>. Now {valueText(alert.value, measureOf(alert.rule?.query ?? '', [{metric: {}, values: [alert.value]}]))}</>}</>
      : <><Status state="ok">{name}</Status> is over{endMs && `, since ${timeText(endMs, isUtc.value)}`}</>}</h1>
    <span class="space" />
    <a href={to('', {changed: String(Math.floor(sinceMs / 1000))})}>What changed then?</a>
    {alert && <Acts alert={alert} onSilence={() => setSilencing(true)} onFault={onFault} />}
    {isSilencing && <SilenceForm labels={labels} onClose={() => setSilencing(false)} />}
  </>
}

function Annotations({annotations}: {annotations: Labels}) {
  const isLink = ([, text]: [string, string]) => /^https?:\/\//.test(text)
  const [links, texts] = [Object.entries(annotations).filter(isLink), Object.entries(annotations).filter(entry => !isLink(entry))]
  return <>
    {texts.map(([name, text]) => <p key={name}>{text}</p>)}
    {links.length > 0 && <p class="row">{links.map(([name, address]) => <a key={name} href={address} target="_blank" rel="noopener noreferrer">{name.replace(/_url$/, '')}</a>)}</p>}
  </>
}

const RESULTS = {delivered: 'ok', failed: 'critical', refused: 'critical'} as const

function Told({episodes, alert}: {episodes: Episode[] | null, alert: Alert | null}) {
  const told = episodes?.[0]?.notifications.toSorted((one, other) => Date.parse(other.at) - Date.parse(one.at)) ?? []
  const following = episodes && alert?.state === 'firing' ? next(episodes) : null
  const row = (one: Notification) => <tr key={one.at + one.receiver + one.integration + one.route}>
    <td>{timeText(Date.parse(one.at), isUtc.value)}</td>
    <td><Status state={RESULTS[one.result]}>{one.result}</Status>{one.attempts > 1 && ` after ${one.attempts} attempts`}{one.error && <div class="critical">{one.error}</div>}</td>
    <th scope="row">{one.receiver} <span class="faint">{one.integration}</span></th>
    <td>{one.status}: {one.reason}</td>
    <td class="mono">{routeText(one.route)}</td>
  </tr>
  return <section class="panel"><h2>Who was told</h2>
    {told.length > 0 ? <div class="scroll" tabIndex={0} role="region" aria-label="Notifications"><table class="told cards">
      <thead><tr><th scope="col">When</th><th scope="col">Result</th><th scope="col">Receiver</th><th scope="col">Why</th><th scope="col">Route</th></tr></thead>
      <tbody>{told.slice(0, 50).map(row)}</tbody></table></div>
      : <p>{episodes === null ? '…' : alert?.receivers.length ? `Nobody yet. It goes to ${alert.receivers.join(', ')}.` : 'Nobody.'}</p>}
    {following && <p class="next">Next: {following.receiver} at {timeText(following.atMs, isUtc.value)}, if it still fires then.</p>}
    {alert && alert.state !== 'firing' && alert.state !== 'pending' && <p>Nobody is told while it is {alert.state}.</p>}
  </section>
}

function Measured({labels, sinceMs, endMs, rule}: {labels: Labels, sinceMs: number, endMs: number | null, rule: Rule}) {
  const [shown, setShown] = useState<{data: GraphData, threshold: number | null, query: string} | null>(null)
  const [kept] = useState(() => new Map<string, number>())
  useEffect(() => {
    const control = new AbortController()
    const draw = async () => {
      const {threshold} = await import('../query/syntax.ts')
      const compared = threshold(rule.query) ?? {query: rule.query, value: null}
      const until = endMs ? Math.min(Date.now(), endMs + Math.max(15 * 60e3, endMs - sinceMs)) : Date.now()
      const startMs = Math.min(sinceMs - Math.max(15 * 60e3, (rule.duration ?? 0) * 1000, (until - sinceMs) / 2), until - 1800e3)
      const grid = gridOf({startMs, endMs: until, isLive: endMs === null}, innerWidth - 120)
      const answer = await read<{result: RawSeries[]}>('api/v1/query_range', {query: compared.query, ...grid, columns: 'true'}, {signal: control.signal})
      // Of the rule's series those that this alert is about.
      const own = answer.data.result.filter(raw => Object.entries(raw.metric).every(([name, value]) => name === '__name__' || !(name in labels) || labels[name] === value))
      setShown({data: {answers: [own.map(raw => onGrid(raw, grid))], grid, freshness: answer.freshness, atMs: Date.now()}, threshold: compared.value, query: compared.query})
    }
    draw().catch(() => {})
    return () => control.abort()
  }, [rule.query, sinceMs, endMs, endMs ?? alerting.value?.atMs])
  const [marks] = useState<Mark[]>(() => [{time: sinceMs / 1000, value: null, kind: 'event', text: 'The condition began to hold'}])
  const held = rule.duration ? ` for ${durationText(rule.duration * 1000)}` : ''
  const longer = rule.keepFiringFor ? `, and fires for ${durationText(rule.keepFiringFor * 1000)} longer than that` : ''
  return <><p><a class="mono" href={to('explore', {q: rule.query})}>{rule.query}</a>{held}{longer}</p>
    {shown && <Graph data={shown.data} measure={measureOf(shown.query, shown.data.answers[0])} kept={kept} threshold={shown.threshold} marks={marks} height={220} queries={[shown.query]} />}</>
}
