// One search for everything that has a name.
import {useEffect, useState} from 'preact/hooks'

import {go, to} from '../address.ts'
import {alerting, useAlerting} from '../alert/alerts.ts'
import {cluster} from '../live.ts'
import {Dialog} from '../parts/pieces.tsx'
import {seriesName} from '../parts/labels.ts'
import {families, queriesFor} from '../query/browser.tsx'
import {describe, metricNames} from '../query/client.ts'
import {type Page, pages} from './list.ts'

/** Of an alert: its name stands in front. */
const NAMED_ELSEWHERE = {alertname: '', severity: ''}

/** Without an address it opens the preferences, whose button has no room on a narrow screen. */
interface Hit {kind: string, name: string, address?: string}

/** `begun` returns what was typed before the dialog had loaded. */
export function Search({begun, onClose, onPreferences}: {begun: () => string, onClose: () => void, onPreferences: () => void}) {
  const [text, setText] = useState(begun)
  const [metrics, setMetrics] = useState<Hit[]>([])
  const [at, setAt] = useState(0)
  useAlerting()
  useEffect(() => {
    setAt(0)
    if (!text) return setMetrics([])
    const control = new AbortController()
    const search = async () => {
      const names = await metricNames(text, false, 30, control.signal)
      const metadata = new Map(await Promise.all(names.map(async name => [name, await describe(name)] as const)))
      return families(names, metadata).map((family): Hit => ({kind: 'metric', name: family.name, address: to('explore', {q: queriesFor(family)})}))
    }
    // Further typing makes the answer useless; pages, nodes and alerts are found without the server.
    const show = (found: Hit[]) => { if (!control.signal.aborted) setMetrics(found) }
    const timer = setTimeout(() => search().then(show, () => show([])), 80)
    return () => { clearTimeout(timer); control.abort() }
  }, [text])
  const matches = (name: string) => name.toLowerCase().includes(text.toLowerCase())
  const fixed: Hit[] = [
    ...pages.filter(page => matches(page.name)).map((page: Page) => ({kind: 'page', name: page.name, address: to(page.path)})),
    ...matches('Preferences') ? [{kind: 'dialog', name: 'Preferences'}] : [],
    ...(cluster.value?.members ?? []).filter(member => text && matches(`node ${member.id} ${member.http}`))
      .map(member => ({kind: 'node', name: `${member.id} at ${member.http}`, address: to('cluster')})),
  ]
  const alerts: Hit[] = (alerting.value?.alerts ?? []).filter(alert => text && matches(`${alert.labels.alertname} ${seriesName(alert.labels, NAMED_ELSEWHERE)}`))
    .map(alert => ({kind: alert.state, name: `${alert.labels.alertname} ${seriesName(alert.labels, NAMED_ELSEWHERE)}`, address: to(`alerts/${alert.id}`)}))
  const hits = [...fixed, ...alerts.slice(0, 8), ...metrics].slice(0, 20)
  const open = (hit: Hit | undefined) => {
    if (!hit) return
    if (!hit.address) return onPreferences()
    go(hit.address)
    onClose()
  }
  const key = (event: KeyboardEvent) => {
    const next = {ArrowDown: at + 1, ArrowUp: at - 1}[event.key]
    if (event.key === 'Enter') { event.preventDefault(); open(hits[at]) }
    if (next === undefined) return
    event.preventDefault()
    setAt(Math.min(hits.length - 1, Math.max(0, next)))
  }
  return <Dialog title="Search" onClose={onClose}>
    <input type="text" role="combobox" aria-expanded="true" aria-controls="hits" aria-activedescendant={hits.length ? `hit${at}` : undefined} autoFocus
      aria-label="Search" placeholder="Metrics, alerts, pages, nodes" value={text} onInput={event => setText(event.currentTarget.value)} onKeyDown={key} />
    <ul id="hits" role="listbox" aria-label="Found" class="hits">{hits.map((hit, index) =>
      <li key={hit.kind + hit.name} id={`hit${index}`} role="option" aria-selected={index === at} onClick={() => open(hit)}>
        <span class="mono">{hit.name}</span> <span class="faint">{hit.kind}</span></li>)}</ul>
    {text && !hits.length && <p class="faint">Nothing has “{text}” in its name.</p>}
  </Dialog>
}
