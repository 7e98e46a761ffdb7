// Explore: queries, their graph, their table, their explanation; without a query the metrics that are there.
import {useEffect, useMemo, useRef, useState} from 'preact/hooks'

import {change, params, to} from '../address.ts'
import {ask} from '../ask.ts'
import {Graph, type GraphData, Worth} from '../graph/graph.tsx'
import type {Mark} from '../graph/chart.ts'
import {isHeat} from '../graph/heat.ts'
import {changes, watch} from '../live.ts'
import {later, useAfter} from '../parts/later.tsx'
import {Button, Choice, Notice} from '../parts/pieces.tsx'
import {setRange} from '../parts/range.tsx'
import {isUtc, now, range, traceAddress} from '../parts/settings.ts'
import {agoText, fixedRange, timeText} from '../parts/time.ts'
import type {Unit} from '../parts/unit.ts'
import {EditorField, faultIn} from '../query/editor-field.tsx'
import {exemplars} from '../query/exemplars.ts'
import {commonMeasure} from '../query/measure.ts'
import {type Run, gridShown, useRun} from '../query/run.ts'
import {remember} from '../query/saved.ts'

const Browser = later(() => import('../query/browser.tsx').then(({Browser}) => Browser))
const Changed = later(() => import('../query/changed.tsx').then(({Changed}) => Changed))
const Explain = later(() => import('../query/explain.tsx').then(({Explain}) => Explain))
const FirstSamples = later(() => import('./first-samples.tsx').then(({FirstSamples}) => FirstSamples))
const Nothing = later(() => import('./nothing.tsx').then(({Nothing}) => Nothing))
const SavedDialog = later(() => import('./explore-dialogs.tsx').then(({SavedDialog}) => SavedDialog))
const ShareDialog = later(() => import('./explore-dialogs.tsx').then(({ShareDialog}) => ShareDialog))
const Table = later(() => import('./table.tsx').then(({Table}) => Table))
const ThresholdPanel = later(() => import('./threshold.tsx').then(({ThresholdPanel}) => ThresholdPanel))

type View = 'graph' | 'table' | 'explain'

const UNITS: [Unit | 'auto', string][] = [['auto', 'unit: automatic'], ['', 'plain numbers'], ['s', 'seconds'], ['B', 'bytes'], ['%', 'percent']]
const REFRESH_LEAST_MS = 15_000

export function Explore() {
  const queries = params.value.getAll('q').filter(query => query.trim())
  const [drafts, setDrafts] = useState(queries.length ? queries : [''])
  const [isEmpty, setEmpty] = useState(false)
  const [dialog, setDialog] = useState<'saved' | 'share' | null>(null)
  const key = queries.join('\0')
  useEffect(() => setDrafts(queries.length ? queries : ['']), [key])

  const run = (list: string[]) => {
    const wanted = list.map(query => query.trim()).filter(query => query)
    now.value = Date.now()
    change({q: wanted, hide: null})
    if (wanted.length) remember(wanted)
  }
  if (isEmpty && !queries.length) return <FirstSamples onSamples={() => setEmpty(false)} />
  return <>
    <h1 class="hidden">Explore</h1>
    <form class="queries" onSubmit={event => { event.preventDefault(); run(drafts) }}>
      <Panel queries={queries} drafts={drafts} setDrafts={setDrafts} run={run} dialog={dialog} setDialog={setDialog} />
    </form>
    {!queries.length && <Browser onChoose={run} onEmpty={() => setEmpty(true)} />}
    {dialog === 'saved' && <SavedDialog queries={queries} onChoose={run} onClose={() => setDialog(null)} />}
  </>
}

interface PanelProps {
  queries: string[]
  drafts: string[]
  setDrafts: (drafts: string[]) => void
  run: (queries: string[]) => void
  dialog: 'saved' | 'share' | null
  setDialog: (dialog: 'saved' | 'share' | null) => void
}

function keptColours(): Map<string, number> {
  const pairs = (params.value.get('k') ?? '').split('_').map(pair => pair.split('.')).filter(pair => pair.length === 2)
  return new Map(pairs.map(([id, look]) => [id, Number(look)]))
}

function Panel({queries, drafts, setDrafts, run, dialog, setDialog}: PanelProps) {
  const view = (params.value.get('show') ?? 'graph') as View
  const kept = useRef<Map<string, number>>(undefined)
  kept.current ??= keptColours()
  const graph = useRef<HTMLDivElement>(null)
  const [isComparing, setComparing] = useState(false)
  const grid = useMemo(gridShown, [range.value])
  const state = useRun(view === 'graph' ? queries : [], grid, now.value, () => { now.value = Date.now() })
  const unit = params.value.get('unit') as Unit | null
  const measure = useMemo(() => {
    const found = commonMeasure(queries, state.data?.answers)
    return unit === null ? found : {...found, unit}
  }, [queries.join('\0'), unit, state.data])
  // What the first graph does not need comes after it.
  const isAfter = useAfter(state.data !== null || state.running === null)
  useEffect(() => { if (isAfter) watch() }, [isAfter])
  const [found, began] = [useMarks(queries, state, params.value.has('ex')), useAlerts(state, isAfter)]
  const marks = useMemo(() => [...found, ...began], [found, began])

  // The graph refreshes while the page is visible.
  useEffect(() => {
    if (!range.value.isLive || view !== 'graph' || !queries.length) return
    const timer = setTimeout(() => {
      const goOn = () => { now.value = Date.now() }
      if (document.hidden) document.addEventListener('visibilitychange', goOn, {once: true})
      else goOn()
    }, Math.max(REFRESH_LEAST_MS, grid.step * 1000))
    return () => clearTimeout(timer)
  }, [range.value, view, queries.length])

  useEffect(() => {
    const stop = (event: KeyboardEvent) => { if (event.key === 'Escape' && state.running) state.stop() }
    addEventListener('keydown', stop)
    return () => removeEventListener('keydown', stop)
  }, [state.running])

  const fault = state.refusal?.status === 400 ? faultIn(state.refusal.message) : null
  const faulty = drafts.findIndex((draft, at) => queries[at] === draft && fault !== null && state.refusal?.message.includes('parse error'))
  const nothing = !state.data ? 'there is no answer yet' : state.data.answers.flat().length === 0 ? 'there are no series' : null
  const zoom = (startMs: number, endMs: number) => change({t: fixedRange(startMs, Math.max(endMs, startMs + 1000))})
  const lengthMs = range.value.endMs - range.value.startMs
  const toggled = (name: string) => params.value.has(name) ? null : ''
  const zero = params.value.get('zero')
  const threshold = params.value.get('th')
  const pulled = (value: number) => change({th: `${params.peek().get('th')?.[0] ?? '>'}${value}`}, 'replace')
  return <>
    {drafts.map((draft, at) => <div class="query-row" key={at}>
      <EditorField value={draft} fault={at === Math.max(0, faulty) ? fault : null} autoFocus={at > 0 && !draft} knowsPromql={isAfter}
        onChange={text => { if (text !== drafts[at]) setDrafts(drafts.with(at, text)) }} onRun={() => run(drafts)} />
      {drafts.length > 1 && <Button class="plain" aria-label="Remove this query" onClick={() => run(drafts.toSpliced(at, 1))}>✕</Button>}
    </div>)}
    <div class="tools">
      <Button type="submit" class="main" title="Enter">Run</Button>
      <Button class="plain" onClick={() => setDrafts([...drafts, ''])}>Add query</Button>
      <Button class="plain" off={drafts[0].trim() ? null : 'there is no query'} onClick={() => format(drafts).then(setDrafts, () => {})}>Format</Button>
      <Button class="plain" onClick={() => setDialog('saved')}>Saved</Button>
      {queries.length > 0 && <>
        <Choice name="Show" value={view} onChange={show => change({show: show === 'graph' ? null : show}, 'replace')}
          options={[['graph', 'Graph'], ['table', 'Table'], ['explain', 'Explain']]} />
        {view === 'graph' && <div class="options">
          <Button class="plain" pressed={params.value.has('stack')} onClick={() => change({stack: toggled('stack')}, 'replace')}>Stacked</Button>
          <Button class="plain" title="Key 0" pressed={zero === '1'} onClick={() => change({zero: zero === '1' ? '0' : zero === '0' ? null : '1'}, 'replace')}>From 0</Button>
          <Button class="plain" pressed={params.value.has('log')} onClick={() => change({log: toggled('log')}, 'replace')}>Log</Button>
          <Button class="plain" pressed={params.value.has('ex')} onClick={() => change({ex: toggled('ex')}, 'replace')}>Exemplars</Button>
          <select aria-label="Unit" value={unit ?? 'auto'} onChange={event => {
            const chosen = event.currentTarget.value
            change({unit: chosen === 'auto' ? null : chosen}, 'replace')
          }}>{UNITS.map(([value, text]) => <option key={value} value={value}>{text}</option>)}</select>
          <Button class="plain" off={state.data ? null : 'there is no answer yet'} onClick={() => saveCsv(state.data!)}>CSV</Button>
          <Button onClick={() => setDialog('share')}>Share</Button>
        </div>}
      </>}
    </div>
    {queries.length > 0 && view === 'graph' && (state.data || faulty < 0) && <section class="panel" aria-label="Graph" ref={graph}>
      <RunningBar run={state} />
      {state.refusal && faulty < 0 && <Refused run={state} zoom={zoom} />}
      <div class="above">
        {state.data ? <Worth data={state.data} took={state.tookMs ?? undefined} isLive={range.value.isLive} /> : <p class="worth">{state.refusal ? '' : '…'}</p>}
        <Remarks run={state} />
        {state.data && range.value.isLive && <Younger data={state.data} />}
        <Button pressed={isComparing} off={nothing} onClick={() => setComparing(!isComparing)}>What changed?</Button>
        <Button pressed={threshold !== null} title="Or pull a threshold from the left axis" off={nothing}
          onClick={() => change({th: threshold === null ? `>${proposed(state.data!)}` : null}, 'replace')}>Would have fired?</Button>
      </div>
      {nothing && state.data && <Nothing query={queries[0]} range={range.value} onGo={toMs => zoom(toMs - lengthMs / 2, toMs + lengthMs / 2)} />}
      {!nothing && state.data && <Graph data={state.data} measure={measure} kept={kept.current} queries={queries} marks={marks}
        isStacked={params.value.has('stack')} isLogarithmic={params.value.has('log')} fromZero={zero === null ? null : zero === '1'}
        hidden={(params.value.get('hide') ?? '').split(' ').filter(id => id)} onHide={ids => change({hide: ids.join(' ') || null}, 'replace')}
        threshold={threshold === null ? null : Number(threshold.slice(1))} onThreshold={pulled} onZoom={zoom} isOld={state.running !== null && Date.now() - state.running.sinceMs > 1000} />}
    </section>}
    {queries.length > 0 && isComparing && view === 'graph'
      && <Changed query={queries[0]} startMs={grid.start * 1000} endMs={grid.end * 1000} measure={measure} onClose={() => setComparing(false)} />}
    {queries.length > 0 && threshold !== null && view === 'graph' && <ThresholdPanel query={queries[0]} />}
    {view === 'table' && queries.map(query => <Table key={query} query={query} timeMs={range.value.endMs} />)}
    {view === 'explain' && queries.map(query => <Explain key={query} query={query} timeMs={range.value.endMs} />)}
    {dialog === 'share' && <ShareDialog queries={queries} startMs={range.value.startMs} endMs={range.value.endMs} kept={kept.current}
      graph={() => graph.current?.querySelector<HTMLElement>('.graph') ?? null} onClose={() => setDialog(null)} />}
  </>
}

const SHORTER: [string, number][] = [['5m', 300], ['15m', 900], ['1h', 3600], ['3h', 10800], ['12h', 43200], ['1d', 86400]]

/** On a new cluster an hour is a long time: offers the range that the samples fill. */
function Younger({data: {answers, grid}}: {data: GraphData}) {
  const first = Math.min(...answers.flat().map(({values, histograms}) => {
    const at = values.findIndex(value => value !== null)
    return at < 0 ? histograms?.[0]?.[0] ?? Infinity : grid.start + at * grid.step
  }))
  const shorter = first < Infinity && SHORTER.find(([, seconds]) => seconds >= grid.end - first)
  if (!shorter || shorter[1] > (grid.end - grid.start) / 3) return null
  return <Button onClick={() => setRange(`-${shorter[0]}`)}>Show the last {shorter[0]}</Button>
}

/** A threshold to begin with: a little below the highest point. */
function proposed({answers}: GraphData): number {
  const highest = answers.flat().flatMap(series => series.values).reduce<number>((highest, value) => Number.isFinite(value) ? Math.max(highest, value!) : highest, 0)
  return Number((highest * 0.9).toPrecision(2))
}

async function saveCsv(data: GraphData): Promise<void> {
  const {csvOfGraph, save} = await import('../graph/export.ts')
  save('graph.csv', new Blob([csvOfGraph(data)], {type: 'text/csv'}))
}

async function format(drafts: string[]): Promise<string[]> {
  return Promise.all(drafts.map(async query => query.trim() ? (await ask<string>('api/v1/format_query', {query})).data : query))
}

/** One shared value, so that its identity does not cause a redraw. */
const NONE: Mark[] = []

function useMarks(queries: string[], run: Run, isWanted: boolean) {
  const [marks, setMarks] = useState<Mark[]>(NONE)
  const template = traceAddress.value
  useEffect(() => {
    const isHistogram = run.data?.answers.some(isHeat) || /histogram_quantile|_bucket/.test(queries[0] ?? '')
    if (!run.data || !(isWanted || isHistogram)) return setMarks(NONE)
    const control = new AbortController()
    exemplars(queries[0], run.data.grid, template, control.signal).then(setMarks, () => {})
    return () => control.abort()
  }, [run.data, isWanted, template])
  return marks
}

const EVENTS_MAX = 30

/** Alerts that began within the drawn range. */
function useAlerts(run: Run, isAfter: boolean) {
  const [marks, setMarks] = useState<Mark[]>(NONE)
  const grid = run.data?.grid
  useEffect(() => {
    if (!run.data || !isAfter) return setMarks(NONE)
    const control = new AbortController()
    const {answers, grid} = run.data
    const find = async () => {
      const {about, history} = await import('../alert/history.ts')
      const episodes = about(answers.flat().map(series => series.metric), await history([], grid.start * 1000, control.signal), grid.start * 1000, grid.end * 1000)
      const next = episodes.slice(0, EVENTS_MAX).map(({fingerprint, labels, startsAt}): Mark => ({
        time: Date.parse(startsAt) / 1000, value: null, kind: 'event', text: `${labels.alertname} began`, address: to(`alerts/${fingerprint}`),
      }))
      // The same marks must not draw the graph again.
      setMarks(marks => JSON.stringify(marks) === JSON.stringify(next) ? marks : next)
    }
    find().catch(() => {})
    return () => control.abort()
  }, [grid?.start, grid && Math.floor(grid.end / 60), run.data?.answers.length, changes.value, isAfter])
  return marks
}

/** Nothing moves up to 300 ms; then a thin bar, and after two seconds words and a button. */
function RunningBar({run}: {run: Run}) {
  const [elapsed, setElapsed] = useState(0)
  const since = run.running?.sinceMs
  useEffect(() => {
    setElapsed(0)
    if (!since) return
    const timer = setInterval(() => setElapsed(Date.now() - since), 100)
    return () => clearInterval(timer)
  }, [since])
  if (!run.running || elapsed < 300) return <div class="progress" />
  const {progress} = run.running
  const share = progress?.seriesAll ? progress.series / progress.seriesAll : null
  return <div class="progress">
    <progress aria-label="Running" value={share ?? undefined} max={1} />
    {elapsed > 2000 && <p role="status">{progress && `${progress.series} of ${progress.seriesAll} series, `}{(elapsed / 1000).toFixed(1)} s
      <Button title="Esc" onClick={run.stop}>Stop</Button></p>}
  </div>
}

function Refused({run, zoom}: {run: Run, zoom: (startMs: number, endMs: number) => void}) {
  const refusal = run.refusal!
  const {startMs, endMs} = range.value
  const shorter = <Button onClick={() => zoom(endMs - (endMs - startMs) / 4, endMs)}>Show a quarter of the range</Button>
  switch (refusal.kind) {
    case 'silent': return <Notice state="critical">The server does not answer. What is shown is
      {run.data ? ` as of ${timeText(run.data.atMs, isUtc.value)}, ${agoText(run.data.atMs)}` : ' nothing yet'}. The page keeps trying.</Notice>
    case 'starting': return <Notice state="warning">The node is starting and replays its log. The page goes on by itself.</Notice>
    case 'timeout': return <Notice state="critical">The query took longer than it may: {refusal.message}. {shorter}</Notice>
    case 'execution': return <Notice state="critical">{refusal.message} {/sample|memory|too many/.test(refusal.message) && shorter}</Notice>
    default: return <Notice state="critical">{refusal.message}</Notice>
  }
}

/** One line, never a stack of boxes. */
function Remarks({run}: {run: Run}) {
  const all = [...run.warnings, ...run.infos]
  if (!all.length) return null
  return <details class="remarks"><summary>{run.warnings.length ? '▲' : 'ℹ'} {all[0]}{all.length > 1 && ` and ${all.length - 1} more`}</summary>
    <ul>{all.map(remark => <li key={remark}>{remark}</li>)}</ul></details>
}
