// One panel of a dashboard.
import type {RefObject} from 'preact'
import {useEffect, useMemo, useRef, useState} from 'preact/hooks'

import {change, to} from '../address.ts'
import {Refusal} from '../ask.ts'
import type {Mark} from '../graph/chart.ts'
import {colours} from '../graph/colours.ts'
import {Graph} from '../graph/graph.tsx'
import type {Series} from '../graph/matrix.ts'
import {Notice, Status} from '../parts/pieces.tsx'
import {extraFilters} from '../parts/filters.ts'
import {identity, seriesName} from '../parts/labels.ts'
import {isDark, now, range as chosenRange, rangeField} from '../parts/settings.ts'
import {type Range, fixedRange} from '../parts/time.ts'
import {PLAIN, valueText} from '../parts/unit.ts'
import {measureOf} from '../query/measure.ts'
import {type Answers, answers} from './answers.ts'
import {fieldOf, shown} from './field.ts'
import {type Variable, filled, intervals, named} from './fill.ts'
import {type Panel, legendOf, measureIn} from './model.ts'
import {isKnownReducer, reduce} from './reduce.ts'
import {TABLE_TRANSFORMATIONS, tableOf} from './table.ts'
import './board.css'

/** A row of the grid, and what a panel needs beside its drawing: title, padding, legend. */
const ROW_PX = 38
const AROUND_PX = 140
const VALUES_MAX = 50

/** The graph of a tile, and the room of its legend. */
const TILE = {width: 330, height: 120, legend: 44}

type Zoom = (startMs: number, endMs: number) => void
interface Drawn {panel: Panel, variables: Variable[], answered: Answers}

interface PanelProps {
  panel: Panel
  variables: Variable[]
  range: Range
  onZoom: Zoom
  /** The seconds between two samples, if they are known. */
  spacing?: number
  marks?: Mark[]
  /** Small, with the newest value beside the title, and placed by its parent. */
  isTile?: boolean
  /** Of a tile: it is shown only while its value is beyond a threshold. */
  isReserve?: boolean
  /** Of a tile: is told its newest value; null without data, undefined without an answer. With it, the tile also asks while off the screen. */
  onNewest?: (newest: Newest | null | undefined) => void
}

/** `line` names the line that has the value, and is empty where there is only an unnamed one. Only a value beyond a threshold has a tone. */
export interface Newest {text: string, line: string, tone?: 'warning' | 'critical'}

export const zoom: Zoom = (startMs, endMs) => change({t: fixedRange(startMs, Math.max(endMs, startMs + 1000))})

/** Moves a range that ends now, while the page is visible. */
export function useRefresh(everyMs: number): void {
  const refresh = () => { if (!document.hidden && chosenRange.peek().isLive) now.value = Date.now() }
  const catchUp = () => { if (Date.now() - now.peek() > 1000) refresh() }
  useEffect(catchUp, [])
  useEffect(() => {
    const timer = setInterval(refresh, everyMs)
    document.addEventListener('visibilitychange', catchUp)
    return () => { clearInterval(timer); document.removeEventListener('visibilitychange', catchUp) }
  }, [everyMs])
}

/** Whether an element is on the screen, or nearly. */
export function useSeen(box: RefObject<HTMLElement | null>): boolean {
  const [isSeen, setSeen] = useState(false)
  useEffect(() => {
    const observer = new IntersectionObserver(entries => setSeen(entries.at(-1)!.isIntersecting), {rootMargin: '200px'})
    observer.observe(box.current!)
    return () => observer.disconnect()
  }, [])
  return isSeen
}

export function PanelView(props: PanelProps) {
  const {panel, variables, range, isTile} = props
  const box = useRef<HTMLElement>(null)
  const isSeen = useSeen(box)
  const obstacle = obstacleOf(panel)
  const {answered, fault} = useAnswers(props, (isSeen || !!props.onNewest) && panel.kind !== 'text' && !obstacle && panel.queries.length > 0)
  const place = isTile ? undefined : {gridColumn: `${panel.x + 1} / span ${panel.width}`, gridRow: `${panel.y + 1} / span ${panel.height}`}
  const queries = answered?.queries ?? panel.queries.map(({expr}) => filled(expr, variables, intervals(range, 60)))
  const title = named(panel.title, variables)
  const ignored = panel.transformations.map(({id}) => id).filter(id => panel.kind !== 'table' || !TABLE_TRANSFORMATIONS.includes(id))
  const newest = isTile && answered && !fault ? newestOf(panel, answered) : undefined
  useEffect(() => props.onNewest?.(newest), [JSON.stringify(newest)])
  const doubt = answered && (fault ? `Not up to date: ${fault}` : answered.freshness?.consistency === 'eventual' && 'No majority: the newest samples may be missing.')
  if (props.isReserve && !newest?.tone) return <section class="reserve" ref={box} />
  return <section class={`panel board-panel${isTile ? ' tile' : ''}`} ref={box} style={place} aria-label={title || panel.type} data-kind={panel.kind ?? 'none'} data-tone={newest?.tone}
    data-unnamed={isTile && answered && isUnnamed(panel, answered) || undefined}>
    {title && <h3 title={panel.description || undefined}>
      {queries.length ? <a href={to('explore', {q: queries, ...range.startMs !== chosenRange.value.startMs && {t: fieldOfRange(range)}})}>{title}</a> : title}
      {doubt && <span class="doubt" title={doubt}><Status state="warning">{fault ? 'old' : 'incomplete'}</Status></span>}
      {newest && <strong><small title={newest.line}>{newest.line || (range.isLive ? 'now' : 'last')}</small> {newest.tone ? <Status state={newest.tone}>{newest.text}<span class="hidden">, {newest.tone}</span></Status> : newest.text}</strong>}
    </h3>}
    {!obstacle && ignored.length > 0 && <p class="warning">Shown without its transformation “{ignored.join('”, “')}”.</p>}
    {panel.kind === 'text' ? <p class="prose">{named(panel.text, variables)}</p>
      : obstacle ? <p class="faint">{obstacle}{queries.length > 0 && ' Its title leads to its queries.'}</p>
        : answered ? <Drawing {...props} answered={answered} />
          : fault ? <Notice state="critical">{fault}</Notice> : isSeen && <p class="faint">{queries.length ? '…' : 'It has no query in PromQL.'}</p>}
  </section>
}

function Drawing(props: Drawn & PanelProps) {
  const {panel, answered, isTile, spacing} = props
  const all = answered.series.flat()
  if (!all.length) {
    const isEarly = isTile && !spacing && answered.queries[0].includes('rate(')
    return <p class="faint">{isEarly ? 'A rate needs two samples.' : panel.kind !== 'graph' && shown(panel.field, null, PLAIN).text || 'No data'}</p>
  }
  if (panel.kind === 'graph') return all.every(isUndefined) ? <p class="faint">Nothing happened in this range.</p> : <Lines {...props} />
  return panel.kind === 'table' ? <Rows {...props} /> : <Values {...props} />
}

/** One line that is named like its panel needs no legend. */
const isUnnamed = ({queries, title}: Panel, {series}: Answers) => queries.every(({legend}) => legend === title) && series.flat().length === 1

/** Shares and means of no requests are 0 / 0. */
const isUndefined = ({values, histograms}: Series) => !histograms && values.every(value => value === null || Number.isNaN(value))

const fieldOfRange = ({startMs, endMs, isLive}: Range) => isLive ? `${Math.floor(startMs / 1000)}..now` : fixedRange(startMs, endMs)

/** At the last step: the sum of stacked lines; else the highest line, which without thresholds is of the first query, as later ones are often limits. */
function newestOf(panel: Panel, {series, queries}: Answers): Newest | null {
  const lines = series.flatMap((all, query) => all.map(({metric, values}) => ({query, name: legendOf(panel.queries[query].legend, metric), value: values.at(-1) ?? NaN})))
    .filter(({value}) => Number.isFinite(value)).sort((one, other) => (panel.field.thresholds ? 0 : one.query - other.query) || other.value - one.value)
  if (!lines.length) return null
  const {name, value} = panel.isStacked && lines.length > 1 ? {name: 'total', value: lines.reduce((sum, {value}) => sum + value, 0)} : lines[0]
  const {measure, factor} = measureIn(panel.field.unit ?? '') ?? {measure: measureOf(queries[0]), factor: 1}
  const {tone} = shown(panel.field, value, measure)
  const rounded = measure.unit === '%' ? Math.round(value * factor * 1e4) / 1e4 : value * factor
  return {text: valueText(rounded, measure, 3), line: name === panel.title ? '' : name, tone: tone === 'ok' ? undefined : tone}
}

/** Why a panel cannot be drawn. */
function obstacleOf({kind, type, reducer}: Panel): string | null {
  if (kind === null) return `Panels of the kind “${type}” are not drawn.`
  return ['number', 'bar', 'pie'].includes(kind) && !isKnownReducer(reducer) ? `The calculation “${reducer}” is not known here.` : null
}

/** Asks while the panel is wanted. When the server cannot answer a refresh, the last answer stays. */
function useAnswers({panel, variables, range, spacing, isTile}: PanelProps, isWanted: boolean): {answered: Answers | null, fault: string} {
  const [state, setState] = useState({answered: null as Answers | null, fault: '', what: '', when: ''})
  const what = JSON.stringify([panel.queries.map(({expr, interval}) => filled(`${expr} ${interval}`, variables)), extraFilters.value])
  const when = `${range.startMs} ${range.endMs} ${spacing}`
  const running = useRef<{control: AbortController, purpose: string} | null>(null)
  useEffect(() => () => running.current?.control.abort(), [])
  useEffect(() => {
    // A refresh waits for the running request: a query that takes longer than the refresh would otherwise never be drawn.
    const purpose = `${what} ${range.isLive ? rangeField.peek() : when}`
    if (running.current?.purpose === purpose) return
    running.current?.control.abort()
    running.current = null
    if (!isWanted || !state.fault && state.what === what && state.when === when) return
    const {control: {signal}} = running.current = {control: new AbortController(), purpose}
    const hear = (next: (old: typeof state) => Pick<typeof state, 'answered' | 'fault'>) => {
      if (signal.aborted) return
      running.current = null
      setState(old => ({...next(old), what, when}))
    }
    const isPassing = (error: unknown) => error instanceof Refusal && (error.status === 0 || error.status > 500)
    answers(panel, variables, range, {width: isTile ? TILE.width : innerWidth * panel.width / 24, spacing}, signal).then(
      answered => hear(() => ({answered, fault: ''})),
      error => hear(old => ({answered: isPassing(error) && old.what === what ? old.answered : null, fault: String(error.message)})))
  }, [what, when, isWanted])
  return state
}

/** Each series with its name and its settings. */
function described({panel, variables, answered}: Drawn) {
  return answered.series.map((all, at) => all.map(series => {
    const {legend = '', refId = ''} = panel.queries[at] ?? {}
    const name = legendOf(named(legend, variables), series.metric)
    const field = fieldOf(panel, name || seriesName(series.metric), refId)
    const title = field.displayName && !field.displayName.includes('${__') ? named(field.displayName, variables) : name
    return {...series, title, field, refId, measure: measureOf(answered.queries[at])}
  }))
}

function Lines({onZoom, marks, isTile, ...drawn}: Drawn & PanelProps) {
  const {panel, answered: {queries, grid, freshness}} = drawn
  // As in Grafana, the first line has the first colour.
  const [kept] = useState(() => new Map(drawn.answered.series.flatMap((all, query) => all.map(({metric}) => identity(metric, query))).map((id, at) => [id, at])))
  const {measure, factor} = measureIn(panel.field.unit ?? '') ?? {measure: measureOf(queries[0]), factor: 1}
  const data = useMemo(() => {
    const scaled = (values: (number | null)[]) => factor === 1 ? values : values.map(value => value === null ? null : value * factor)
    // In a stack, a line of zeros would cover the one below it.
    const isNeeded = ({values}: Series) => values.some(value => value)
    const leavesOut = isTile && panel.isStacked && drawn.answered.series.flat().some(isNeeded)
    return {answers: described(drawn).map(all => all.filter(series => !leavesOut || isNeeded(series)).map(series => ({...series, values: scaled(series.values)}))), grid, freshness, atMs: Date.now()}
  }, [drawn.answered])
  const {min, custom, thresholds} = panel.field
  const limit = thresholds?.mode !== 'percentage' && /line|dashed/.test(custom?.thresholdsStyle?.mode ?? '') ? thresholds?.steps?.[1]?.value : null
  return <Graph data={data} measure={measure} kept={kept} queries={queries} isStacked={panel.isStacked} onZoom={onZoom} marks={marks} isTile={isTile}
    fromZero={(min ?? custom?.axisSoftMin) === 0 || null} threshold={typeof limit === 'number' ? limit * factor : null}
    height={isTile ? TILE.height + (isUnnamed(panel, drawn.answered) ? TILE.legend : 0) : Math.max(100, panel.height * ROW_PX - AROUND_PX)} />
}

function reduced(drawn: Drawn, reducer: string) {
  return described(drawn).flat().map(series => ({...series, value: reduce(reducer, series.values.filter(value => value !== null))}))
}

/** A number for each series: large, as bars, or as the parts of a circle. */
function Values(drawn: Drawn) {
  const {kind, reducer, hasColour, title: about} = drawn.panel
  const all = reduced(drawn, reducer)
  const values = (kind === 'pie' ? all.toSorted((one, other) => (other.value ?? 0) - (one.value ?? 0)) : all).slice(0, VALUES_MAX)
  const numbers = all.map(({value}) => value !== null && Number.isFinite(value) ? value : 0)
  const total = numbers.reduce((sum, value) => sum + Math.max(0, value), 0)
  const shareOf = (value: number | null) => value !== null && value > 0 && Number.isFinite(value) ? value / total : 0
  const palette = colours(isDark.value)
  const colourOf = (at: number) => palette.series[at] ?? palette.context
  let begin = 0
  return <div class={kind === 'pie' ? 'pie' : 'numbers'}>
    {kind === 'pie' && <svg viewBox="-2 -2 4 4" aria-hidden="true">{values.map(({value}, at) =>
      <circle key={at} r="1" fill="none" stroke={colourOf(at)} stroke-width="2" pathLength={1} stroke-dasharray={`${shareOf(value)} 1`} stroke-dashoffset={shareOf(value) - (begin += shareOf(value))} />)}</svg>}
    <ul class="values" tabIndex={values.length > 1 ? 0 : undefined}>{values.map(({metric, title, value, field, measure}, at) => {
      const {text, tone} = shown(field, value, measure)
      const unit = measureIn(field.unit ?? '') ?? {measure, factor: 1}
      const [least, most] = [field.min ?? 0, field.max ?? (unit.measure.unit === '%' ? 1 / unit.factor : Math.max(...numbers))]
      return <li key={at}>
        {(all.length > 1 || kind === 'pie') && <span class="faint">{kind === 'pie' && <span style={{color: colourOf(at)}} aria-hidden="true">● </span>}{title || seriesName(metric)}</span>}
        <strong class={hasColour && kind !== 'pie' ? tone : undefined}>{text || '–'}{kind === 'pie' && <span class="faint"> {valueText(shareOf(value), {unit: '%', isRate: false}, 3)}</span>}</strong>
        {kind === 'bar' && most > least && value !== null && Number.isFinite(value) && <meter min={least} max={most} value={value} aria-label={title || about} />}
      </li>
    })}{all.length > values.length && <li class="faint">and {all.length - values.length} more</li>}</ul>
  </div>
}

function Rows(drawn: Drawn) {
  const {panel, variables, answered} = drawn
  const refIds = panel.queries.map(({refId}) => refId)
  const {columns, rows} = tableOf(reduced(drawn, 'lastNotNull').map(({metric, refId, value}) => ({labels: metric, refId, value})), refIds, panel.transformations)
  const kept = columns.map(column => ({...column, field: fieldOf(panel, column.title, column.refId ?? '')})).filter(({field}) => !field['custom.hidden'])
  return <div class="scroll" tabIndex={0} role="region" aria-label="Rows"><table>
    <thead><tr>{kept.map(({name, title, refId, field}) => <th scope="col" key={name} class={refId && 'number'}>{named(field.displayName || title, variables)}</th>)}</tr></thead>
    <tbody>{rows.map((row, at) => <tr key={at}>{kept.map(({name, refId, field}) => refId
      ? <td key={name} class="number">{shown(field, row[name] as number ?? null, measureOf(answered.queries[refIds.indexOf(refId)])).text}</td>
      : <td key={name} class="mono">{row[name]}</td>)}</tr>)}</tbody>
  </table></div>
}
