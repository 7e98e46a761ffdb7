// Now: a summary in one sentence, then what needs attention, then the graphs of each job.
import {useEffect, useState} from 'preact/hooks'

import {change, go, to} from '../address.ts'
import {type Alert, type SentGroup, alerting, useAlerting} from '../alert/alerts.ts'
import {placeOf} from '../alert/links.ts'
import {AlertRows} from '../alert/rows.tsx'
import {type Target, reason, useTargets} from '../alert/targets.ts'
import {type Episode, history, undelivered} from '../alert/history.ts'
import {ask} from '../ask.ts'
import {changes} from '../live.ts'
import {Headline} from '../overview/headline.tsx'
import {Overview, useIsLater} from '../overview/overview.tsx'
import {Problems} from '../overview/problems.tsx'
import {LabelList, Notice, Status} from '../parts/pieces.tsx'
import {passes} from '../parts/filters.ts'
import {isUtc} from '../parts/settings.ts'
import {timeText} from '../parts/time.ts'
import {Browser} from '../query/browser.tsx'
import {recent} from '../query/saved.ts'
import {FirstSamples} from './first-samples.tsx'
import {Refused, useRefusals} from './refused.tsx'

const HOUR_MS = 3600e3

interface Notification {text: string, date: string, active: boolean}

export function Now() {
  const [series, setSeries] = useState<number | null>(null)
  const [notified, setNotified] = useState<Notification[]>([])
  const [episodes, setEpisodes] = useState<Episode[]>([])
  const [wasEmpty, setWasEmpty] = useState(false)
  const isLater = useIsLater()
  useAlerting()
  const refusals = useRefusals()
  const targets = useTargets(60_000)?.filter(target => passes(target.labels)) ?? null
  const look = () => {
    ask<{headStats: {numSeries: number}}>('api/v1/status/tsdb', {limit: 1}).then(answer => setSeries(answer.data.headStats.numSeries), () => {})
    ask<Notification[]>('api/v1/notifications').then(answer => setNotified(answer.data), () => {})
  }
  useEffect(look, [])
  useEffect(() => {
    const follow = () => { const place = placeOf(location.hash); if (place) go(place, 'replace') }
    follow()
    addEventListener('hashchange', follow)
    return () => removeEventListener('hashchange', follow)
  }, [])
  useEffect(() => { history([], Date.now() - HOUR_MS).then(setEpisodes, () => {}) }, [changes.value])
  // A cluster may be only the alert manager of other servers.
  if (series === 0 && !alerting.value?.alerts.length && !episodes.length) {
    return <><Problems /><Refused refusals={refusals} /><FirstSamples onSamples={() => { setWasEmpty(true); look() }} /></>
  }
  // `Problems` already shows those about the configuration.
  const told = notified.filter(({text}) => !text.startsWith('Configuration is not in force'))
  const firing = alerting.value?.alerts.filter(alert => alert.state === 'firing' && passes(alert.labels)) ?? null
  const taken = alerting.value?.alerts.filter(alert => alert.state === 'acknowledged' && passes(alert.labels)) ?? []
  const failing = alerting.value?.groups.flatMap(group => group.rules).filter(rule => rule.health === 'err') ?? []
  return <>
    <Headline alerts={firing && {firing: firing.length, acknowledged: taken.length, failingRules: failing.length}} targets={targets} refusals={refusals.length} series={series} />
    <Problems />
    <Untold episodes={episodes} />
    {firing && firing.length > 0 && <Firing alerts={firing} sent={alerting.value!.sent} />}
    {taken.length > 0 && <section class="panel"><h2>Acknowledged</h2><AlertRows alerts={taken} /></section>}
    {failing.length > 0 && <section class="panel"><h2><a href={to('alerts', {tab: 'rules'})}>Rules with errors</a></h2><ul>{failing.slice(0, 10).map(rule =>
      <li key={rule.name + rule.query}><Status state="critical">{rule.name}</Status> <span class="faint">{rule.lastError}</span></li>)}</ul></section>}
    {targets && <Failing targets={targets.filter(target => target.health === 'down')} />}
    <Refused refusals={refusals} />
    {told.length > 0 && <section class="panel"><h2>Notices</h2><ul>{told.map(one => <li key={one.text}>{one.text} <span class="faint">{timeText(Date.parse(one.date), isUtc.value)}</span></li>)}</ul></section>}
    {series !== 0 && <Overview targets={targets} />}
    <LastHour episodes={episodes} />
    {recent.value.length > 0 && !wasEmpty && <section class="panel"><h2>Recent queries</h2><ul class="choices">{recent.value.slice(0, 8).map(queries =>
      <li key={queries.join()}><a class="mono" href={to('explore', {q: queries})}>{queries.join('   ')}</a></li>)}</ul></section>}
    {!!series && isLater && <Browser onChoose={queries => go(to('explore', {q: queries}))} onEmpty={() => change({}, 'replace')} />}
  </>
}

/** As they were sent: one part for each notification, the newest change first. What was not sent yet comes last. */
function Firing({alerts, sent}: {alerts: Alert[], sent: SentGroup[]}) {
  const left = new Map(alerts.map(alert => [alert.id, alert]))
  const parts = sent.map(group => {
    const own = group.alerts.flatMap(alert => left.get(alert.fingerprint) ?? [])
    return {group, own: own.sort((one, other) => other.sinceMs - one.sinceMs)}
  }).filter(part => part.own.length).sort((one, other) => other.own[0].sinceMs - one.own[0].sinceMs)
  const shown = new Set<string>()
  const unsent = alerts.filter(alert => !parts.some(part => part.own.includes(alert)))
  return <section class="panel"><h2>Firing alerts</h2>
    {parts.map(({group, own}) => {
      // An alert that takes several routes stands at the first one.
      const first = own.filter(alert => !shown.has(alert.id))
      first.forEach(alert => shown.add(alert.id))
      return first.length > 0 && <div key={group.receiver.name + JSON.stringify(group.labels)} class="group">
        {first.length > 1 && <h3><span class="faint">together to</span> {group.receiver.name} <LabelList labels={group.labels} /></h3>}<AlertRows alerts={first} /></div>
    })}
    {unsent.length > 0 && <AlertRows alerts={unsent} />}
  </section>
}

/** An alert that reached nobody is the first thing to know. */
function Untold({episodes}: {episodes: Episode[]}) {
  const faults = undelivered(episodes.filter(episode => passes(episode.labels)))
  return <>{faults.map(({receiver, error, episode, count}) => <Notice key={receiver} state="warning"><strong>{receiver}</strong> could not be
    told of <a href={to(`alerts/${episode.fingerprint}`)}>{episode.labels.alertname}</a>{count > 1 && ` and ${count - 1} more`}: {error}</Notice>)}</>
}

function LastHour({episodes}: {episodes: Episode[]}) {
  const sinceMs = Date.now() - HOUR_MS
  const events = episodes.filter(episode => passes(episode.labels)).flatMap(episode => [
    {atMs: Date.parse(episode.startsAt), text: 'began', episode}, ...episode.endsAt ? [{atMs: Date.parse(episode.endsAt), text: 'ended', episode}] : [],
  ]).filter(event => event.atMs >= sinceMs).sort((one, other) => other.atMs - one.atMs)
  if (!events.length) return null
  return <section class="panel"><h2>In the last hour</h2><ul class="alerts">{events.slice(0, 12).map(({atMs, text, episode}) => <li key={`${episode.fingerprint}${atMs}${text}`}>
    <time>{timeText(atMs, isUtc.value)}</time><span class="what"><a href={to(`alerts/${episode.fingerprint}`)}>{episode.labels.alertname}</a> {text}{' '}
      <LabelList labels={episode.labels} without={{alertname: '', severity: ''}} /></span><a href={to('', {changed: String(Math.floor(atMs / 1000))})}>What changed?</a></li>)}</ul></section>
}

function Failing({targets}: {targets: Target[]}) {
  if (!targets.length) return null
  return <section class="panel"><h2><a href={to('targets')}>Failing targets</a></h2><ul>{targets.slice(0, 10).map(target =>
    <li key={target.scrapeUrl + target.scrapePool}><Status state="critical">down</Status> <span class="mono">{target.scrapeUrl}</span> <span class="faint" title={target.lastError}>{reason(target.lastError)}</span></li>)}</ul></section>
}
