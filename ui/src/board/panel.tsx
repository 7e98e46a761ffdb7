// One panel of a dashboard.
import {useEffect, useMemo, useRef, useState} from 'preact/hooks'

import {to} from '../address.ts'
import {colours} from '../graph/colours.ts'
import {Graph} from '../graph/graph.tsx'
import {Notice} from '../parts/pieces.tsx'
import {extraFilters} from '../parts/filters.ts'
import {seriesName} from '../parts/labels.ts'
import {isDark} from '../parts/settings.ts'
import type {Range} from '../parts/time.ts'
import {PLAIN, valueText} from '../parts/unit.ts'
import {measureOf} from '../query/measure.ts'
import {type Answers, answers} from './answers.ts'
import {fieldOf, shown} from './field.ts'
import {type Variable, filled, intervals, named} from './fill.ts'
import {type Panel, legendOf, measureIn} from './model.ts'
import {isKnownReducer, reduce} from './reduce.ts'
import {TABLE_TRANSFORMATIONS, tableOf} from './table.ts'

/** A row of the grid, and what a panel needs beside its drawing: title, padding, legend. */
const ROW_PX = 38
const AROUND_PX = 140
const VALUES_MAX = 50

type Zoom = (startMs: number, endMs: number) => void
interface Drawn {panel: Panel, variables: Variable[], answered: Answers}

export function PanelView({panel, variables, range, onZoom}: {panel: Panel, variables: Variable[], range: Range, onZoom: Zoom}) {
  const box = useRef<HTMLElement>(null)
  const [isSeen, setSeen] = useState(false)
  useEffect(() => {
    const observer = new IntersectionObserver(entries => { if (entries.some(entry => entry.isIntersecting)) setSeen(true) }, {rootMargin: '200px'})
    observer.observe(box.current!)
    return () => observer.disconnect()
  }, [])
  const obstacle = obstacleOf(panel)
  const state = useAnswers(panel, variables, range, isSeen && panel.kind !== 'text' && !obstacle && panel.queries.length > 0)
  const place = {gridColumn: `${panel.x + 1} / span ${panel.width}`, gridRow: `${panel.y + 1} / span ${panel.height}`}
  const queries = typeof state === 'object' && state ? state.queries : panel.queries.map(({expr}) => filled(expr, variables, intervals(range, 60)))
  const title = named(panel.title, variables)
  const ignored = panel.transformations.map(({id}) => id).filter(id => panel.kind !== 'table' || !TABLE_TRANSFORMATIONS.includes(id))
  return <section class="panel board-panel" ref={box} style={place} aria-label={title || panel.type} data-kind={panel.kind ?? 'none'}>
    {title && <h3 title={panel.description || undefined}>{queries.length ? <a href={to('explore', {q: queries})}>{title}</a> : title}</h3>}
    {!obstacle && ignored.length > 0 && <p class="warning">Shown without its transformation “{ignored.join('”, “')}”.</p>}
    {panel.kind === 'text' ? <p class="prose">{named(panel.text, variables)}</p>
      : obstacle ? <p class="faint">{obstacle}{queries.length > 0 && ' Its title leads to its queries.'}</p>
        : typeof state === 'string' ? <Notice state="critical">{state}</Notice>
          : !state ? isSeen && <p class="faint">{queries.length ? '…' : 'It has no query in PromQL.'}</p>
            : !state.series.flat().length ? <p class="faint">{panel.kind !== 'graph' && shown(panel.field, null, PLAIN).text || 'No data'}</p>
              : panel.kind === 'graph' ? <Lines panel={panel} variables={variables} answered={state} onZoom={onZoom} />
                : panel.kind === 'table' ? <Rows panel={panel} variables={variables} answered={state} /> : <Values panel={panel} variables={variables} answered={state} />}
  </section>
}

/** Why a panel cannot be drawn. */
function obstacleOf({kind, type, reducer}: Panel): string | null {
  if (kind === null) return `Panels of the kind “${type}” are not drawn.`
  return ['number', 'bar', 'pie'].includes(kind) && !isKnownReducer(reducer) ? `The calculation “${reducer}” is not known here.` : null
}

function useAnswers(panel: Panel, variables: Variable[], range: Range, isWanted: boolean): Answers | string | null {
  const [state, setState] = useState<Answers | string | null>(null)
  const asked = JSON.stringify([panel.queries.map(({expr, interval}) => filled(`${expr} ${interval}`, variables)), range.startMs, range.endMs, extraFilters.value])
  useEffect(() => {
    if (!isWanted) return
    const control = new AbortController()
    const hear = (next: Answers | string) => { if (!control.signal.aborted) setState(next) }
    answers(panel, variables, range, innerWidth * panel.width / 24, control.signal).then(hear, error => hear(String(error.message)))
    return () => control.abort()
  }, [asked, isWanted])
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

function Lines({onZoom, ...drawn}: Drawn & {onZoom: Zoom}) {
  const {panel, answered: {queries, grid, freshness}} = drawn
  const [kept] = useState(() => new Map<string, number>())
  const {measure, factor} = measureIn(panel.field.unit ?? '') ?? {measure: measureOf(queries[0]), factor: 1}
  const data = useMemo(() => {
    const scaled = (values: (number | null)[]) => factor === 1 ? values : values.map(value => value === null ? null : value * factor)
    return {answers: described(drawn).map(all => all.map(series => ({...series, values: scaled(series.values)}))), grid, freshness, atMs: Date.now()}
  }, [drawn.answered])
  return <Graph data={data} measure={measure} kept={kept} queries={queries} isStacked={panel.isStacked} onZoom={onZoom}
    height={Math.max(100, panel.height * ROW_PX - AROUND_PX)} />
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
