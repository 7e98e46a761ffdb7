// Routes: the tree of the alert manager's configuration, and where an alert would go.
import {useEffect, useMemo, useState} from 'preact/hooks'

import {alerting} from '../alert/alerts.ts'
import {type Route, routesIn, waysOf} from '../alert/routes.ts'
import {exactly, matcherText, matchersText, readMatchers} from '../alert/silences.ts'
import {ask} from '../ask.ts'
import {Notice} from '../parts/pieces.tsx'

export function Routes() {
  const [config, setConfig] = useState<string | null>(null)
  const [fault, setFault] = useState('')
  const [text, setText] = useState(() => matchersText(exactly(alerting.value?.alerts.find(alert => alert.state === 'firing')?.labels ?? {})))
  useEffect(() => {
    ask<{config: {original: string}}>('api/v2/status').then(answer => setConfig(answer.data.config.original), error => setFault(String(error.message)))
  }, [])
  const tree = useMemo(() => config === null ? null : routesIn(config), [config])
  if (fault) return <Notice state="warning">The alert manager does not answer: {fault}</Notice>
  if (config === null) return <p class="faint">…</p>
  if (!tree) return <Notice>There are no routes. Name a configuration of Alertmanager in the setting alertmanager.config_file.</Notice>
  const labels = text.trim() ? readMatchers(text) : []
  const receivers = receiversOf(tree)
  const isNamed = alerting.value?.alerts.some(alert => alert.receivers.some(name => !receivers.has(name)))
  const isWrong = !labels || labels.some(label => label.isRegex || label.isEqual === false)
  const ways = isWrong ? [] : waysOf(tree, Object.fromEntries(labels.map(label => [label.name, label.value])))
  return <section class="panel">
    <label class="field">Where would an alert with these labels go?<textarea class="mono" rows={Math.max(2, text.split('\n').length)} value={text} aria-invalid={isWrong}
      placeholder={'severity="critical"\nteam="db"'} onInput={event => setText(event.currentTarget.value)} /></label>
    {isWrong ? <Notice state="warning">Write labels as name="value", one a line.</Notice>
      : <p role="status">To <strong class="receivers">{[...new Set(ways.map(way => way.receiver))].join(', ')}</strong>.</p>}
    {unreadableOf(tree).length > 0 && <Notice state="warning">That may be wrong: this page cannot evaluate <span class="mono">{unreadableOf(tree).join(', ')}</span>. Ask <code>amtool config routes test</code>.</Notice>}
    {isNamed && <p class="faint">An alert whose rule names whom to notify takes none of these routes.</p>}
    <ul class="routes"><Branch route={tree} ways={ways} /></ul>
  </section>
}

const unreadableOf = (route: Route): string[] => [...route.unreadable, ...route.routes.flatMap(unreadableOf)]
const receiversOf = (route: Route): Set<string> => new Set([route.receiver, ...route.routes.flatMap(child => [...receiversOf(child)])])

function Branch({route, ways}: {route: Route, ways: Route[]}) {
  const isEnd = ways.includes(route)
  const isOnWay = isEnd || ways.some(way => way.id.startsWith(`${route.id}.`))
  const times = [route.muted.length > 0 && `silent during ${route.muted.join(', ')}`, route.active.length > 0 && `only during ${route.active.join(', ')}`].filter(part => part)
  return <li class={isEnd ? 'end' : isOnWay ? 'way' : ''}>
    <div><span class="mono">{[...route.matchers.map(matcherText), ...route.unreadable].join(' ') || 'every alert'}</span> → <strong>{route.receiver}</strong>{isEnd && <span class="hidden"> (here)</span>}
      {' '}<span class="faint">{route.groupBy.length ? `together by ${route.groupBy.join(', ')}` : 'all together'}, after {route.wait}, changes after {route.interval}, again
        after {route.repeat}{route.continues && ', and goes on below'}{times.map(time => `, ${time}`)}</span></div>
    {route.routes.length > 0 && <ul>{route.routes.map(child => <Branch key={child.id} route={child} ways={ways} />)}</ul>}
  </li>
}
