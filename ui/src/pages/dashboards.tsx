// Dashboards: Grafana's JSON, imported or made for a job, kept by the cluster as it is, and drawn.
import type {ComponentType} from 'preact'
import {useEffect, useLayoutEffect, useMemo, useState} from 'preact/hooks'

import {change, go, params, path, to} from '../address.ts'
import {Refusal, ask} from '../ask.ts'
import {ALL, AUTO, type Variable} from '../board/fill.ts'
import {type Board, readBoard} from '../board/model.ts'
import {type PanelProps, PanelView, useRefresh, zoom} from '../board/panel.tsx'
import {repeated} from '../board/repeats.ts'
import {resolve} from '../board/variables.ts'
import {save} from '../graph/export.ts'
import {whyNoWrite} from '../live.ts'
import {jobTitle, useJob, useLoaded} from '../overview/job.ts'
import {jobNames} from '../overview/jobs.ts'
import {later} from '../parts/later.tsx'
import {Button, Dialog, Notice} from '../parts/pieces.tsx'
import {ownRange, range, rangeField} from '../parts/settings.ts'
import type {Range} from '../parts/time.ts'
import {dashboardOf} from '../programs/boards.ts'

interface Saved {key: string, version: number, value: string}

// Grafana's library is large, and the boards of jobs do without it.
const GrafanaPanel = later(() => import('../grafana/grafana.tsx').then(module => module.GrafanaPanel))

const REFRESH_MS = 30_000
/** The server's bound for names. */
const NAME_BYTES_MAX = 100

export function Dashboards() {
  const name = decodeURIComponent(path.value.split('/')[1] ?? '')
  const job = params.value.get('job')
  return name ? <Shown key={name} name={name} /> : job !== null ? <OfJob key={job} name={job} /> : <List />
}

/** A title as a name that the server takes. */
function nameOf(title: string, suffix = ''): string {
  const letters = [...title.trim() || 'Dashboard']
  while (new TextEncoder().encode(letters.join('') + suffix).length > NAME_BYTES_MAX) letters.pop()
  return letters.join('') + suffix
}

function List() {
  const [all, setAll] = useState<Saved[] | null>(null)
  const [isImporting, setImporting] = useState(false)
  const [fault, setFault] = useState('')
  const load = () => ask<Saved[]>('api/v1/saved/dashboard').then(answer => setAll(answer.data), error => setFault(String(error.message)))
  useEffect(() => { load() }, [])
  const {loaded: jobs} = useLoaded(signal => jobNames(range.peek(), signal), true, () => false)
  const remove = ({key, version}: Saved) => {
    if (!confirm(`Delete the dashboard “${key}”?`)) return
    ask(`api/v1/saved/dashboard/${encodeURIComponent(key)}`, {}, {method: 'DELETE', headers: {'if-match': `"${version}"`}}).then(load, error => setFault(String(error.message)))
  }
  return <>
    <div class="row"><h1>Dashboards</h1><span class="space" /><Button class="main" off={whyNoWrite.value} onClick={() => setImporting(true)}>Import</Button></div>
    {fault && <Notice state="critical">{fault}</Notice>}
    {all?.length === 0 && <Notice>No dashboard is saved yet. Keep the board of a job, or import the JSON of any Grafana dashboard for Prometheus.</Notice>}
    {all && all.length > 0 && <section class="panel"><ul class="choices">{all.map(saved => <li key={saved.key}>
      <a href={to(`dashboards/${encodeURIComponent(saved.key)}`)}>{saved.key}</a>
      <Button class="plain" off={whyNoWrite.value} aria-label={`Delete ${saved.key}`} onClick={() => remove(saved)}>✕</Button></li>)}</ul></section>}
    {jobs && jobs.length > 0 && <section class="panel"><h2>Made for each job</h2><ul class="choices">{jobs.map(job =>
      <li key={job}><a href={to('dashboards', {job})}>{jobTitle(job)}</a></li>)}</ul></section>}
    {isImporting && <Import onClose={() => setImporting(false)} />}
  </>
}

function Import({onClose}: {onClose: () => void}) {
  const [text, setText] = useState('')
  const [fault, setFault] = useState('')
  const submit = async () => {
    const name = nameOf(readBoard(text).title)
    await ask(`api/v1/saved/dashboard/${encodeURIComponent(name)}`, {}, {method: 'PUT', body: text})
    onClose()
    go(to(`dashboards/${encodeURIComponent(name)}`))
  }
  return <Dialog title="Import a dashboard" onClose={onClose} wide>
    <form class="stack" onSubmit={event => { event.preventDefault(); submit().catch(error => setFault(String(error.message))) }}>
      {fault && <Notice state="critical">{fault}</Notice>}
      <label class="field">JSON, from Grafana's “Export” or from grafana.com<textarea class="mono" rows={12} value={text} onInput={event => setText(event.currentTarget.value)} /></label>
      <label class="field">Or a file<input type="file" accept=".json,application/json" onChange={event => { event.currentTarget.files?.[0]?.text().then(setText) }} /></label>
      <p class="faint">One of the same title is replaced. The file is kept as it is, and can be exported again.</p>
      <Button type="submit" class="main" off={text.trim() ? null : 'there is no text'}>Import</Button>
    </form>
  </Dialog>
}

function Shown({name}: {name: string}) {
  const [text, setText] = useState<string | null>(null)
  const [board, setBoard] = useState<Board | null>(null)
  const [fault, setFault] = useState('')
  const [variables, setVariables] = useState<Variable[] | null>(null)
  useEffect(() => {
    ask<Saved>(`api/v1/saved/dashboard/${encodeURIComponent(name)}`).then(({data}) => {
      setText(data.value)
      setBoard(readBoard(data.value))
    }).catch(error => setFault(String(error.message)))
  }, [name])
  useLayoutEffect(() => {
    ownRange.value = board?.range ?? null
    return () => { ownRange.value = null }
  }, [board])
  const wanted = JSON.stringify(board?.variables.map(variable => params.value.getAll(`v.${variable.name}`)))
  useEffect(() => {
    let isGone = false
    if (board) resolve(board.variables, variable => params.peek().getAll(`v.${variable}`), range.peek()).then(found => { if (!isGone) setVariables(found) }, error => setFault(String(error.message)))
    return () => { isGone = true }
  }, [board, wanted, rangeField.value])
  useRefresh(REFRESH_MS)
  return <>
    <div class="row"><h1>{board?.title ?? name}</h1>
      {variables?.filter(variable => variable.isShown).map(variable => <Chooser key={variable.name} variable={variable} />)}
      <span class="space" /><Button off={text === null ? 'there is nothing yet' : null} onClick={() => save(`${name}.json`, new Blob([text!], {type: 'application/json'}))}>Export</Button></div>
    {fault && <Notice state="critical">{fault} <a href={to('dashboards')}>All dashboards</a></Notice>}
    {variables?.map(({name, title, fault}) => fault && <Notice key={name} state="warning">Variable “{title}”: {fault}</Notice>)}
    {board && variables && <Sections board={board} variables={variables} range={range.value} View={GrafanaPanel} />}
  </>
}

function Sections({board, variables, range, spacing, View = PanelView}: {board: Board, variables: Variable[], range: Range, spacing?: number, View?: ComponentType<PanelProps>}) {
  return <>{repeated(board.sections, variables).map((section, at) => <details key={`${at} ${section.title}`} class="section" open={section.isOpen}>
    <summary class={section.title ? '' : 'hidden'}>{section.title || 'Panels'}</summary>
    <div class="board">{section.panels.map((shown, at) =>
      <View key={`${at} ${shown.panel.type} ${shown.panel.title}`} {...shown} range={range} spacing={spacing} onZoom={zoom} />)}</div>
  </details>)}</>
}

/** Saves under a name that is still free, and returns it. */
async function keep(title: string, text: string): Promise<string> {
  for (let copy = 1; ; copy++) {
    const name = nameOf(title, copy > 1 ? ` (${copy})` : '')
    try {
      await ask(`api/v1/saved/dashboard/${encodeURIComponent(name)}`, {}, {method: 'PUT', body: text, headers: {'if-none-match': '*'}})
      return name
    } catch (error) {
      if (!(error instanceof Refusal) || error.status !== 412) throw error
    }
  }
}

/** The board that the page makes for a job from its metrics. */
function OfJob({name}: {name: string}) {
  const {job, fault, shown} = useJob(name, 'all', true)
  const [refusal, setRefusal] = useState('')
  useRefresh(REFRESH_MS)
  const title = jobTitle(name)
  const text = useMemo(() => job?.parts.length ? dashboardOf(title, job.parts) : null, [job])
  const board = useMemo(() => text && readBoard(text), [text])
  const whyNone = text ? null : 'there is nothing yet'
  const onKeep = () => keep(title, text!).then(kept => go(to(`dashboards/${encodeURIComponent(kept)}`)), error => setRefusal(String(error.message)))
  return <>
    <div class="row"><h1>{title}</h1><span class="faint">{job?.programs.join(', ')}</span><span class="space" />
      <Button off={whyNone} onClick={() => save(`${title}.json`, new Blob([text!], {type: 'application/json'}))}>Export</Button>
      <Button off={whyNoWrite.value ?? whyNone} onClick={onKeep}>Keep as dashboard</Button></div>
    {(refusal || fault) && <Notice state="critical">{refusal || fault}</Notice>}
    {job && !text && <Notice>This job has no metrics to draw in this range. <a href={to('dashboards')}>All dashboards</a></Notice>}
    {board && <Sections board={board} variables={[]} range={shown} spacing={job!.spacing} />}
  </>
}

function Chooser({variable}: {variable: Variable}) {
  const {name, title, options, chosen, isMulti} = variable
  const choose = (values: string[]) => change({[`v.${name}`]: values.length ? values.map(value => value === variable.auto ? AUTO : value) : null}, 'replace')
  if (variable.isTyped) {
    return <label>{title} <input class="short" value={chosen[0] ?? ''} onChange={event => choose([event.currentTarget.value])} /></label>
  }
  // Several are chosen one after the other; choosing one of the chosen takes it away.
  const toggle = (value: string) => choose(!isMulti || value === ALL ? [value]
    : chosen.includes(value) ? chosen.filter(other => other !== value) : [...chosen.filter(other => other !== ALL), value])
  const text = (value: string) => value === ALL ? 'all' : variable.texts?.get(value) ?? value
  return <label>{title} <select value={isMulti && chosen.length > 1 ? '' : chosen[0]} onChange={event => toggle(event.currentTarget.value)}>
    {isMulti && chosen.length > 1 && <option value="">{chosen.map(text).join(', ')}</option>}
    {[...new Set([...options, ...chosen])].map(option => <option key={option} value={option}>{isMulti && chosen.length > 1 && chosen.includes(option) ? '✓ ' : ''}{text(option)}</option>)}
  </select></label>
}
