// Dashboards: Grafana's JSON, pasted here, kept by the cluster as it is, and drawn.
import {useEffect, useState} from 'preact/hooks'

import {change, go, params, path, to} from '../address.ts'
import {ask} from '../ask.ts'
import {ALL, type Variable} from '../board/fill.ts'
import {type Board, readBoard} from '../board/model.ts'
import {PanelView} from '../board/panel.tsx'
import {repeated} from '../board/repeats.ts'
import {resolve} from '../board/variables.ts'
import {save} from '../graph/export.ts'
import {whyNoWrite} from '../live.ts'
import {Button, Dialog, Notice} from '../parts/pieces.tsx'
import {now, range} from '../parts/settings.ts'
import {fixedRange} from '../parts/time.ts'

interface Saved {key: string, version: number, value: string}

const REFRESH_MS = 30_000
/** The server's bound for names. */
const NAME_BYTES_MAX = 100

export function Dashboards() {
  const name = decodeURIComponent(path.value.split('/')[1] ?? '')
  return name ? <Shown key={name} name={name} /> : <List />
}

function List() {
  const [all, setAll] = useState<Saved[] | null>(null)
  const [isImporting, setImporting] = useState(false)
  const [fault, setFault] = useState('')
  const load = () => ask<Saved[]>('api/v1/saved/dashboard').then(answer => setAll(answer.data), error => setFault(String(error.message)))
  useEffect(() => { load() }, [])
  const remove = ({key, version}: Saved) => {
    if (!confirm(`Delete the dashboard “${key}”?`)) return
    ask(`api/v1/saved/dashboard/${encodeURIComponent(key)}`, {}, {method: 'DELETE', headers: {'if-match': `"${version}"`}}).then(load, error => setFault(String(error.message)))
  }
  return <>
    <div class="row"><h1>Dashboards</h1><span class="space" /><Button class="main" off={whyNoWrite.value} onClick={() => setImporting(true)}>Import</Button></div>
    {fault && <Notice state="critical">{fault}</Notice>}
    {all?.length === 0 && <Notice>There are no dashboards yet. Import one: any dashboard of Grafana for Prometheus, as JSON.</Notice>}
    {all && all.length > 0 && <section class="panel"><ul class="choices">{all.map(saved => <li key={saved.key}>
      <a href={to(`dashboards/${encodeURIComponent(saved.key)}`)}>{saved.key}</a>
      <Button class="plain" off={whyNoWrite.value} aria-label={`Delete ${saved.key}`} onClick={() => remove(saved)}>✕</Button></li>)}</ul></section>}
    {isImporting && <Import onClose={() => setImporting(false)} />}
  </>
}

function Import({onClose}: {onClose: () => void}) {
  const [text, setText] = useState('')
  const [fault, setFault] = useState('')
  const submit = async () => {
    const {title} = readBoard(text)
    let name = title.trim() || 'Dashboard'
    while (new TextEncoder().encode(name).length > NAME_BYTES_MAX) name = name.slice(0, -1)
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
  const wanted = board?.variables.map(variable => params.value.getAll(`v.${variable.name}`).join('\0')).join('\x01')
  useEffect(() => {
    let isGone = false
    if (board) resolve(board.variables, variable => params.peek().getAll(`v.${variable}`), range.peek()).then(found => { if (!isGone) setVariables(found) }, error => setFault(String(error.message)))
    return () => { isGone = true }
  }, [board, wanted])
  useEffect(() => {
    const timer = setInterval(() => { if (!document.hidden && range.peek().isLive) now.value = Date.now() }, REFRESH_MS)
    return () => clearInterval(timer)
  }, [])
  const zoom = (startMs: number, endMs: number) => change({t: fixedRange(startMs, Math.max(endMs, startMs + 1000))})
  return <>
    <div class="row"><h1>{board?.title ?? name}</h1>
      {variables?.filter(variable => variable.isShown).map(variable => <Chooser key={variable.name} variable={variable} />)}
      <span class="space" /><Button off={text === null ? 'there is nothing yet' : null} onClick={() => save(`${name}.json`, new Blob([text!], {type: 'application/json'}))}>Export</Button></div>
    {fault && <Notice state="critical">{fault} <a href={to('dashboards')}>All dashboards</a></Notice>}
    {board && variables && repeated(board.sections, variables).map((section, at) => <details key={`${at} ${section.title}`} class="section" open={section.isOpen}>
      <summary class={section.title ? '' : 'hidden'}>{section.title || 'Panels'}</summary>
      <div class="board">{section.panels.map((shown, at) => <PanelView key={`${at} ${shown.panel.type} ${shown.panel.title}`} {...shown} range={range.value} onZoom={zoom} />)}</div>
    </details>)}
  </>
}

function Chooser({variable}: {variable: Variable}) {
  const {name, title, options, chosen, isMulti} = variable
  const choose = (values: string[]) => change({[`v.${name}`]: values.length ? values : null}, 'replace')
  if (options.length === 1 && options[0] === '') {
    return <label>{title} <input class="short" value={chosen[0] ?? ''} onChange={event => choose([event.currentTarget.value])} /></label>
  }
  // Several are chosen one after the other; choosing one of the chosen takes it away.
  const toggle = (value: string) => choose(!isMulti || value === ALL ? [value]
    : chosen.includes(value) ? chosen.filter(other => other !== value) : [...chosen.filter(other => other !== ALL), value])
  const text = (value: string) => value === ALL ? 'all' : value
  return <label>{title} <select value={isMulti && chosen.length > 1 ? '' : chosen[0]} onChange={event => toggle(event.currentTarget.value)}>
    {isMulti && chosen.length > 1 && <option value="">{chosen.map(text).join(', ')}</option>}
    {[...new Set([...options, ...chosen])].map(option => <option key={option} value={option}>{isMulti && chosen.length > 1 && chosen.includes(option) ? '✓ ' : ''}{text(option)}</option>)}
  </select></label>
}
