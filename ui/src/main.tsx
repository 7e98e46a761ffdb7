// The frame of every page: the bar, the filters, the keys.
import {render} from 'preact'
import {useEffect, useState} from 'preact/hooks'

import {go, params, path, to} from './address.ts'
import {silentSince} from './ask.ts'
import {cluster, heardAt, isMajorityThere, nodesAnswering, watch} from './live.ts'
import {Explore} from './pages/explore.tsx'
import {pages} from './pages/list.ts'
import {later} from './parts/later.tsx'
import {Status} from './parts/pieces.tsx'
import {filters, removeFilter} from './parts/filters.ts'
import {RangePicker, shift, stretch} from './parts/range.tsx'
import {isUtc, now} from './parts/settings.ts'
import {timeText} from './parts/time.ts'
import 'uplot/dist/uPlot.min.css'
import './style.css'

const Now = later(() => import('./pages/now.tsx').then(({Now}) => Now))
const Alerts = later(() => import('./pages/alerts.tsx').then(({Alerts}) => Alerts))
const Dashboards = later(() => import('./pages/dashboards.tsx').then(({Dashboards}) => Dashboards))
const Targets = later(() => import('./pages/targets.tsx').then(({Targets}) => Targets))
const Cluster = later(() => import('./pages/cluster.tsx').then(({Cluster}) => Cluster))
const Search = later(() => import('./pages/search.tsx').then(({Search}) => Search))
const Keys = later(() => import('./pages/help.tsx').then(({Keys}) => Keys))
const Preferences = later(() => import('./pages/help.tsx').then(({Preferences}) => Preferences))

function Frame() {
  const [dialog, setDialog] = useState<'search' | 'keys' | 'preferences' | null>(null)
  useEffect(() => listen(setDialog), [])
  const name = path.value.split('/')[0]
  const current = pages.find(page => page.path === name)
  useEffect(() => { document.title = current?.name ? `${current.name} · Tern` : 'Tern' }, [current?.name])
  return <>
    <a class="skip" href="#content" onClick={event => { event.preventDefault(); document.getElementById('content')?.focus() }}>To the content</a>
    <header class="bar">
      <nav aria-label="Pages">{pages.map(page => <a key={page.path} href={to(page.path)} aria-current={page.path === name ? 'page' : undefined}>{page.name}</a>)}</nav>
      <button type="button" class="search" onClick={() => setDialog('search')}>Search <kbd>/</kbd></button>
      <RangePicker />
      <ClusterState />
      <button type="button" class="plain" aria-label="Preferences" title="Preferences" onClick={() => setDialog('preferences')}>⚙</button>
    </header>
    {filters.value.length > 0 && <div class="filters" role="region" aria-label="Filters">Only {filters.value.map(filter =>
      <button key={filter} type="button" class="chip" aria-label={`Remove ${filter}`} onClick={() => removeFilter(filter)}>{filter} <span aria-hidden="true">✕</span></button>)}</div>}
    <main id="content" tabIndex={-1}>{page(name)}</main>
    {dialog === 'search' && <Search begun={takeTyped} onClose={() => setDialog(null)} onPreferences={() => setDialog('preferences')} />}
    {dialog === 'keys' && <Keys onClose={() => setDialog(null)} />}
    {dialog === 'preferences' && <Preferences onClose={() => setDialog(null)} />}
  </>
}

function page(name: string) {
  switch (name) {
    case '': return <Now />
    case 'explore': return <Explore />
    case 'alerts': return <Alerts />
    case 'dashboards': return <Dashboards />
    case 'targets': return <Targets />
    case 'cluster': return <Cluster />
    default: return <><h1>There is no page “{name}”</h1><p><a href={to('')}>Now</a> shows what is there.</p></>
  }
}

function ClusterState() {
  const counted = nodesAnswering.value
  if (silentSince.value) return <a class="state" href={to('cluster')}><Status state="critical">no answer{heardAt.value ? `, as of ${timeText(heardAt.value, isUtc.value)}` : ''}</Status></a>
  if (!counted) return <span class="state"><Status state="unknown">…</Status></span>
  const state = !isMajorityThere.value ? 'critical' : counted.up < counted.all || !cluster.value?.ready ? 'warning' : 'ok'
  return <a class="state" href={to('cluster')}><Status state={state}>{counted.all === 1 ? '1 node' : `${counted.up} of ${counted.all} nodes`}</Status></a>
}

/** What is typed between the search's shortcut and the arrival of its code; `null` at other times. */
let typed: {text: string, since: number} | null = null
/** If the search has not loaded after this time, keys are shortcuts again. */
const TYPED_MS = 5000

function takeTyped(): string {
  const text = typed?.text ?? ''
  typed = null
  return text
}

/** Handles keyboard shortcuts outside of input fields. */
function listen(open: (dialog: 'search' | 'keys' | null) => void): () => void {
  let afterG = false
  const search = () => {
    if (document.querySelector('dialog[open]')) return
    typed = {text: '', since: Date.now()}
    open('search')
  }
  const press = (event: KeyboardEvent) => {
    if (typed && Date.now() - typed.since < TYPED_MS) {
      if (event.key.length > 1 || event.ctrlKey || event.metaKey) return
      event.preventDefault()
      typed.text += event.key
      return
    }
    if (event.key === 'k' && (event.ctrlKey || event.metaKey)) { event.preventDefault(); return search() }
    const target = event.target as HTMLElement
    const types = target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName) || target.closest('dialog')
    if (types || event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return
    const page = afterG && pages.find(page => page.key === event.key)
    afterG = event.key === 'g'
    if (page) return go(to(page.path))
    const row = (next: number) => {
      const rows = [...document.querySelectorAll<HTMLElement>('[data-row]')]
      const at = rows.indexOf(target.closest<HTMLElement>('[data-row]')!)
      rows[Math.min(rows.length - 1, Math.max(0, at + next))]?.focus()
    }
    const action = {
      j: () => row(1), k: () => row(-1), '/': search, '?': () => open('keys'), '[': () => shift(-0.5), ']': () => shift(0.5),
      '+': () => stretch(0.5), '-': () => stretch(2), r: () => { now.value = Date.now() },
      '0': () => document.querySelector<HTMLElement>('[title="Key 0"]')?.click(),
      e: () => document.querySelector<HTMLElement>('.cm-content, .query textarea')?.focus(),
    }[event.key]
    if (!action) return
    event.preventDefault()
    action()
  }
  addEventListener('keydown', press)
  return () => removeEventListener('keydown', press)
}

const WATCH_LATEST_MS = 1000

function start(): void {
  render(<Frame />, document.getElementById('page')!)
  // Explore begins to watch once its first graph is drawn.
  if (path.value === 'explore' && params.value.has('q')) setTimeout(watch, WATCH_LATEST_MS)
  else watch()
}

// The bar of the HTML is painted first, even if this code is there before it.
if (document.hidden || performance.getEntriesByType('paint').length) start()
else requestAnimationFrame(() => setTimeout(start))
