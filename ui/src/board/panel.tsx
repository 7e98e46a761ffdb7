// One panel of a board: its title, its queries and their faults. The page's own boards are lines; ../grafana draws those of Grafana.
import type {ComponentChildren, ComponentType, RefObject} from 'preact'
import {useEffect, useMemo, useRef, useState} from 'preact/hooks'

import {change, to} from '../address.ts'
import {Refusal} from '../ask.ts'
import type {Mark} from '../graph/chart.ts'
import {Graph} from '../graph/graph.tsx'
import type {Series} from '../graph/matrix.ts'
import {Notice, Status} from '../parts/pieces.tsx'
import {extraFilters} from '../parts/filters.ts'
import {identity} from '../parts/labels.ts'
import {now, range as chosenRange, rangeField} from '../parts/settings.ts'
import {RANGE_DEFAULT, type Range, fixedRange} from '../parts/time.ts'
import {valueText} from '../parts/unit.ts'
import {measureOf} from '../query/measure.ts'
import {type Answers, answers} from './answers.ts'
import {type Variable, filled, intervals, named} from './fill.ts'
import {type Panel, legendOf, measureIn, toneOf} from './model.ts'
import './board.css'

/** A row of the grid, and what a panel needs beside its drawing: title, padding, legend. */
const ROW_PX = 38
const AROUND_PX = 140

/** The graph of a tile, and the room of its legend. */
const TILE = {width: 330, height: 120, legend: 44}

/** In a longer range the last step of a tile is more than a minute old, so its newest value has a query of its own. */
const TILE_EXACT_MS_MAX = 3 * 3600e3

type Zoom = (startMs: number, endMs: number) => void
export interface Drawn {panel: Panel, variables: Variable[], answered: Answers}

export interface PanelProps {
  panel: Panel
  variables: Variable[]
  range: Range
  onZoom: Zoom
  /** The seconds between two samples, if they are known. */
  spacing?: number
  /** In seconds, instead of the one that the width gives. */
  step?: number
  /** Draws the answers instead of the page's own lines. */
  Body?: ComponentType<Drawn & PanelProps>
  /** Why it is not drawn. */
  obstacle?: string | null
  /** Stands below the title. */
  remarks?: ComponentChildren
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
  const obstacle = obstacleOf(panel) ?? props.obstacle
  const isWanted = (isSeen || !!props.onNewest) && panel.kind !== 'text' && !obstacle && panel.queries.length > 0
  const {answered, fault} = useAnswers(props, isWanted)
  const isLong = !!isTile && range.endMs - range.startMs > TILE_EXACT_MS_MAX
  const lastMinute = useAnswers({...props, range: {...range, startMs: range.endMs - 60e3}}, isWanted && isLong)
  const latest = isLong ? lastMinute : {answered, fault}
  const place = isTile ? undefined : {gridColumn: `${panel.x + 1} / span ${panel.width}`, gridRow: `${panel.y + 1} / span ${panel.height}`}
  const queries = answered?.queries ?? panel.queries.map(({expr}) => filled(expr, variables, intervals(range, 60)))
  const title = named(panel.title, variables)
  const newest = isTile && latest.answered && !latest.fault ? newestOf(panel, latest.answered) : undefined
  useEffect(() => props.onNewest?.(newest), [JSON.stringify(newest)])
  const doubt = answered && (fault ? `Not up to date: ${fault}` : answered.freshness?.consistency === 'eventual' && 'No majority: the newest samples may be missing.')
  if (props.isReserve && !newest?.tone) return <section class="reserve" ref={box} />
  return <section class={`panel board-panel${isTile ? ' tile' : ''}`} ref={box} style={place} aria-label={title || panel.type} data-kind={panel.kind ?? 'none'} data-tone={newest?.tone}
    data-unnamed={isTile && answered && isUnnamed(panel, answered) || undefined}>
    {title && <h3 title={panel.description || undefined}>
      {queries.length ? <a href={to('explore', {q: queries, t: fieldOfRange(range)})}>{title}</a> : title}
      {doubt && <span class="doubt" title={doubt}><Status state="warning">{fault ? 'old' : 'incomplete'}</Status></span>}
      {newest && <strong><small title={newest.line}>{newest.line || (range.isLive ? 'now' : 'last')}</small> {newest.tone ? <Status state={newest.tone}>{newest.text}<span class="hidden">, {newest.tone}</span></Status> : newest.text}</strong>}
    </h3>}
    {!obstacle && props.remarks}
    {panel.kind === 'text' ? <p class="prose">{named(panel.text, variables)}</p>
      : obstacle ? <p class="faint">{obstacle}{queries.length > 0 && ' Its title leads to its queries.'}</p>
        : answered ? <Drawing {...props} answered={answered} />
          : fault ? <Notice state="critical">{fault}</Notice> : isSeen && <p class="faint">{queries.length ? '…' : 'It has no query in PromQL.'}</p>}
  </section>
}

function Drawing(props: Drawn & PanelProps) {
  const {answered, isTile, spacing, Body} = props
  if (Body) return <Body {...props} />
  const all = answered.series.flat()
  if (!all.length) return <p class="faint">{isTile && !spacing && answered.queries[0].includes('rate(') ? 'A rate needs two samples.' : 'No data'}</p>
  return all.every(isUndefined) ? <p class="faint">Nothing happened in this range.</p> : <Lines {...props} />
}

/** One line that is named like its panel needs no legend. */
const isUnnamed = ({queries, title}: Panel, {series}: Answers) => queries.every(({legend}) => legend === title) && series.flat().length === 1

/** Shares and means of no requests are 0 / 0. */
const isUndefined = ({values, histograms}: Series) => !histograms && values.every(value => value === null || Number.isNaN(value))

/** A panel's range as the address of another page names it; null for the default. */
function fieldOfRange({startMs, endMs, isLive}: Range): string | null {
  if (startMs === chosenRange.value.startMs) return rangeField.value === RANGE_DEFAULT ? null : rangeField.value
  return isLive ? `${Math.floor(startMs / 1000)}..now` : fixedRange(startMs, endMs)
}

/** At the last step: the sum of stacked lines; else the highest line, which without thresholds is of the first query, as later ones are often limits. */
function newestOf(panel: Panel, {series, queries}: Answers): Newest | null {
  const lines = series.flatMap((all, query) => all.map(({metric, values}) => ({query, name: legendOf(panel.queries[query].legend, metric), value: values.at(-1) ?? NaN})))
    .filter(({value}) => Number.isFinite(value)).sort((one, other) => (panel.field.thresholds ? 0 : one.query - other.query) || other.value - one.value)
  if (!lines.length) return null
  const {name, value} = panel.isStacked && lines.length > 1 ? {name: 'total', value: lines.reduce((sum, {value}) => sum + value, 0)} : lines[0]
  const {measure, factor} = measureIn(panel.field.unit ?? '') ?? {measure: measureOf(queries[0], series[0]), factor: 1}
  const tone = toneOf(panel.field, value)
  const rounded = measure.unit === '%' ? Math.round(value * factor * 1e4) / 1e4 : value * factor
  return {text: valueText(rounded, measure, 3), line: name === panel.title ? '' : name, tone}
}

/** Why a panel cannot be drawn. */
function obstacleOf({kind, type, raw}: Panel): string | null {
  if (kind !== null) return null
  return raw.libraryPanel ? `The library panel “${raw.libraryPanel.name}” is not in this file. Export the dashboard for sharing externally.` : `Panels of the kind “${type}” are not drawn.`
}

/** Asks while the panel is wanted. When the server cannot answer a refresh, the last answer stays. */
function useAnswers({panel, variables, range, spacing, step, isTile}: PanelProps, isWanted: boolean): {answered: Answers | null, fault: string} {
  const [state, setState] = useState({answered: null as Answers | null, fault: '', what: '', when: ''})
  const what = JSON.stringify([panel.queries.map(({expr, interval}) => filled(`${expr} ${interval}`, variables)), extraFilters.value])
  const when = `${range.startMs} ${range.endMs} ${spacing} ${step}`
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
    answers(panel, variables, range, {width: isTile ? TILE.width : innerWidth * panel.width / 24, spacing, step}, signal).then(
      answered => hear(() => ({answered, fault: ''})),
      error => hear(old => ({answered: isPassing(error) && old.what === what ? old.answered : null, fault: String(error.message)})))
  }, [what, when, isWanted])
  return state
}

function Lines({onZoom, marks, isTile, ...drawn}: Drawn & PanelProps) {
  const {panel, answered: {queries, grid, freshness}} = drawn
  // As in Grafana, the first line has the first colour.
  const [kept] = useState(() => new Map(drawn.answered.series.flatMap((all, query) => all.map(({metric}) => identity(metric, query))).map((id, at) => [id, at])))
  const {measure, factor} = measureIn(panel.field.unit ?? '') ?? {measure: measureOf(queries[0], drawn.answered.series[0]), factor: 1}
  const data = useMemo(() => {
    const scaled = (values: (number | null)[]) => factor === 1 ? values : values.map(value => value === null ? null : value * factor)
    // In a stack, a line of zeros would cover the one below it.
    const isNeeded = ({values}: Series) => values.some(value => value)
    const leavesOut = isTile && panel.isStacked && drawn.answered.series.flat().some(isNeeded)
    const answers = drawn.answered.series.map((all, at) => all.filter(series => !leavesOut || isNeeded(series))
      .map(series => ({...series, title: legendOf(panel.queries[at]?.legend ?? '', series.metric), values: scaled(series.values)})))
    return {answers, grid, freshness, atMs: Date.now()}
  }, [drawn.answered])
  const {min, custom, thresholds} = panel.field
  const limit = thresholds?.mode !== 'percentage' && /line|dashed/.test(custom?.thresholdsStyle?.mode ?? '') ? thresholds?.steps?.[1]?.value : null
  return <Graph data={data} measure={measure} kept={kept} queries={queries} isStacked={panel.isStacked} onZoom={onZoom} marks={marks} isTile={isTile}
    fromZero={(min ?? custom?.axisSoftMin) === 0 || null} threshold={typeof limit === 'number' ? limit * factor : null}
    height={isTile ? TILE.height + (isUnnamed(panel, drawn.answered) ? TILE.legend : 0) : Math.max(100, panel.height * ROW_PX - AROUND_PX)} />
}
