// One graph: the summary line, the chart, the tooltip and the legend.
import {useLayoutEffect, useMemo, useRef, useState} from 'preact/hooks'

import type {Freshness} from '../ask.ts'
import {useAfter} from '../parts/later.tsx'
import {LabelList, Notice} from '../parts/pieces.tsx'
import {seriesName, shared} from '../parts/labels.ts'
import {isDark, isUtc} from '../parts/settings.ts'
import {agoText, durationText, timeText} from '../parts/time.ts'
import {type Measure, valueText} from '../parts/unit.ts'
import {Chart, type Mark, type Point} from './chart.ts'
import {LOOKS_MAX, type Look, colourOf, colours, isDashed, looks} from './colours.ts'
import {isHeat, toHeat} from './heat.ts'
import {type Grid, type Line, type Series, bySize, toLine} from './matrix.ts'

/** More lines would take over three seconds to draw. */
export const LINES_MAX = 1000
const ROWS_MAX = 100
/** More rows than are seen without scrolling. The others would take longer than the graph, so they are filled in a moment after it. */
const ROWS_FIRST = 10

export interface GraphData {
  /** By query. */
  answers: Series[][]
  grid: Grid
  freshness?: Freshness
  /** When it was answered. */
  atMs: number
}

export interface GraphProps {
  data: GraphData
  measure: Measure
  /** The colours this panel has given. */
  kept: Map<string, number>
  isStacked?: boolean
  isLogarithmic?: boolean
  fromZero?: boolean | null
  /** Names that are not drawn; with `+` in front the only one that is. */
  hidden?: string[]
  onHide?: (hidden: string[]) => void
  onZoom?: (startMs: number, endMs: number) => void
  marks?: Mark[]
  threshold?: number | null
  /** With it, a threshold can be pulled from the axis. */
  onThreshold?: (threshold: number) => void
  height?: number
  /** As text, for lines that no label tells apart. */
  queries: string[]
  isOld?: boolean
  isTile?: boolean
}

export function Graph(props: GraphProps) {
  const {data, kept, hidden = []} = props
  const host = useRef<HTMLDivElement>(null)
  const chart = useRef<Chart | null>(null)
  const [point, setPoint] = useState<Point | null>(null)
  const [isHeld, setHeld] = useState(false)
  /** Set when the width differs from the one that the chart was drawn for. */
  const [width, setWidth] = useState(0)
  const drawnWidth = useRef(0)
  const latest = useRef(props)
  latest.current = props

  const heat = useMemo(() => toHeat(data.answers.filter(isHeat).flat(), data.grid), [data])
  const lines = useMemo(() => data.answers.flatMap((answer, query) => isHeat(answer) ? [] : answer.map(series => toLine(series, query)))
    .filter(line => line.newest !== null).sort(bySize).slice(0, LINES_MAX), [data])
  const chosen = useMemo(() => looks(lines, kept), [lines])
  const shown = lines.filter(line => isShown(line, hidden))
  // Lines over a heatmap are read on its axis: what was measured, not how often.
  const measure = useMemo(() => heat ? {...props.measure, isRate: false} : props.measure, [heat, props.measure.unit, props.measure.isRate])

  useLayoutEffect(() => {
    const box = host.current!
    const observer = new ResizeObserver(() => { if (box.clientWidth !== drawnWidth.current) setWidth(box.clientWidth) })
    observer.observe(box)
    return () => observer.disconnect()
  }, [])

  const incompleteFrom = incomplete(data)
  useLayoutEffect(() => {
    drawnWidth.current = host.current!.clientWidth
    if (!host.current || !drawnWidth.current) return
    chart.current = new Chart(host.current, {
      grid: data.grid, lines: shown, looks: chosen, heat, marks: props.marks ?? [], measure: props.measure,
      isStacked: !!props.isStacked, isLogarithmic: !!props.isLogarithmic, fromZero: props.fromZero ?? null, isUtc: isUtc.value,
      incompleteFrom, threshold: props.threshold, colours: colours(isDark.value), height: props.height ?? 320, isTile: props.isTile,
    }, {
      zoomed: (start, end) => props.onZoom?.(start * 1000, end * 1000),
      pointed: next => { if (!isHeld) setPoint(next) },
      pulled: props.onThreshold,
    })
    return () => { chart.current?.destroy(); chart.current = null }
  }, [data, width, hidden.join(), props.isStacked, props.isLogarithmic, props.fromZero, props.measure.unit, props.measure.isRate,
    props.marks, props.threshold, isDark.value, isUtc.value, isHeld])

  useLayoutEffect(() => { chart.current?.lift(point?.line?.id ?? null) }, [point])

  const names = useMemo(() => lines.some(line => line.title) ? {} : shared(lines.map(line => line.labels)), [lines])
  // Memoised, so that a hundred rows are not rendered again at each pointer move.
  const legend = useMemo(() => lines.length > 0 && <Legend lines={lines} queries={props.queries} looks={chosen} hidden={hidden} names={names} measure={measure}
    onHide={ids => latest.current.onHide?.(ids)} onPoint={id => chart.current?.lift(id)} />, [lines, hidden.join(), props.queries.join('\0'), measure])
  const move = (event: KeyboardEvent) => {
    const next = moved(event.key, point, shown, data.grid)
    if (event.key === 'Escape') { setHeld(false); setPoint(null) }
    if (!next || !chart.current) return
    event.preventDefault()
    event.stopPropagation()
    setPoint(chart.current.pointOf(next.id, next.at) ?? point)
  }
  const click = () => {
    if (point?.mark?.address) open(point.mark.address, '_blank', 'noopener')
    else setHeld(!isHeld && point !== null)
  }
  return <div class={`graph${props.isOld ? ' old' : ''}`}>
    <div class="chart" ref={host} style={{minHeight: `${props.height ?? 320}px`}} tabIndex={0} role="img" aria-label={`${props.queries.join(', ')}. Arrow keys read its points.`} onKeyDown={move} onClick={click} />
    {point && <Tip point={point} queries={props.queries} without={names} measure={measure} width={drawnWidth.current} isHeld={isHeld} />}
    <div class="hidden" aria-live="polite">{point && pointText(point, names, measure, props.queries)}</div>
    {legend}
  </div>
}

function isShown(line: Line, hidden: string[]): boolean {
  const only = hidden.filter(id => id.startsWith('+'))
  return only.length ? only.includes(`+${line.id}`) : !hidden.includes(line.id)
}

/** Without a majority the newest stretch may lack samples: how long, only the server knows. */
function incomplete({freshness, grid}: GraphData): number | null {
  if (freshness?.consistency !== 'eventual' || !freshness.shardsIncomplete.length) return null
  return Math.min(freshness.newestMs ? freshness.newestMs / 1000 : grid.end, grid.end - grid.step)
}

/** Where an arrow key leads: along the line, or to the next larger or smaller one. */
function moved(key: string, point: Point | null, lines: Line[], grid: Grid): {id: string, at: number} | null {
  if (!/^Arrow|^Home$|^End$/.test(key) || !lines.length) return null
  const last = lines[0].values.length - 1
  if (!point?.line) return {id: lines[0].id, at: lines[0].values.findLastIndex(value => value !== null)}
  const index = Math.max(0, lines.findIndex(line => line.id === point.line!.id))
  const at = Math.round((point.time - grid.start) / grid.step)
  const along = (direction: number) => {
    let next = at + direction
    while (next > 0 && next < last && lines[index].values[next] === null) next += direction
    return {id: lines[index].id, at: Math.min(last, Math.max(0, next))}
  }
  switch (key) {
    case 'ArrowLeft': return along(-1)
    case 'ArrowRight': return along(1)
    case 'Home': return {id: lines[index].id, at: lines[index].values.findIndex(value => value !== null)}
    case 'End': return {id: lines[index].id, at: lines[index].values.findLastIndex(value => value !== null)}
    case 'ArrowUp': return {id: lines[Math.max(0, index - 1)].id, at}
    default: return {id: lines[Math.min(lines.length - 1, index + 1)].id, at}
  }
}

/** The labels that tell a line apart, else its query; of a quantile its number. */
function titleOf(line: Line, without: Record<string, string>, queries: string[]): string {
  if (line.title) return line.title
  const name = seriesName(line.labels, without)
  if (name !== '{}') return name
  const query = queries[line.query] ?? ''
  const quantile = /^\s*histogram_quantile\s*\(\s*([\d.]+)/.exec(query)?.[1]
  return quantile ? `p${Number((Number(quantile) * 100).toFixed(3))}` : query
}

function pointText(point: Point, without: Record<string, string>, measure: Measure, queries: string[]): string {
  const value = point.text ?? valueText(point.value, measure)
  return `${point.line ? `${titleOf(point.line, without, queries)} ` : ''}${value} at ${timeText(point.time * 1000, isUtc.value)}`
}

function Tip({point, queries, without, measure, width, isHeld}:
  {point: Point, queries: string[], without: Record<string, string>, measure: Measure, width: number, isHeld: boolean}) {
  const side = point.left > width / 2 ? {right: `${width - point.left + 12}px`} : {left: `${point.left + 12}px`}
  return <div class="tip" style={{...side, top: `${Math.max(0, point.top - 12)}px`}}>
    <div><strong>{point.text ?? valueText(point.value, measure)}</strong> {timeText(point.time * 1000, isUtc.value)}</div>
    {point.line && <div class="mono">{titleOf(point.line, without, queries)}</div>}
    {point.mark?.address && <div>Click opens {point.mark.kind === 'exemplar' ? 'the trace' : 'it'}.</div>}
    {isHeld && <div class="faint">Kept. Click or Esc lets go.</div>}
  </div>
}

interface LegendProps {
  lines: Line[]
  queries: string[]
  looks: Map<string, Look>
  hidden: string[]
  names: Record<string, string>
  measure: Measure
  onHide: (hidden: string[]) => void
  onPoint: (id: string | null) => void
}

function Legend({lines, queries, looks, hidden, names, measure, onHide, onPoint}: LegendProps) {
  const [all, setAll] = useState(false)
  const isFilled = useAfter(lines.length > ROWS_FIRST)
  const palette = colours(isDark.value)
  const toggle = (line: Line, event: MouseEvent) => {
    const alone = `+${line.id}`
    if (event.ctrlKey || event.metaKey) {
      const rest = hidden.filter(id => !id.startsWith('+'))
      onHide(rest.includes(line.id) ? rest.filter(id => id !== line.id) : [...rest, line.id])
    } else {
      onHide(hidden.includes(alone) ? [] : [alone])
    }
  }
  const rows = all ? lines : lines.slice(0, isFilled ? ROWS_MAX : ROWS_FIRST)
  return <div class="legend" tabIndex={0} role="region" aria-label="Legend">
    <table>
      <thead><tr>
        <th scope="col"><span class="hidden">Series</span>{Object.keys(names).length > 0
          && <><span class="mono">{names.__name__}</span> <LabelList labels={names} /></>}</th>
        <th scope="col" class="number">last</th><th scope="col" class="number">max</th><th scope="col" class="number">mean</th>
      </tr></thead>
      <tbody>{rows.map(line => {
        const look = looks.get(line.id) ?? null
        const isOff = !isShown(line, hidden)
        return <tr key={line.id} class={isOff ? 'off' : ''} onMouseEnter={() => onPoint(line.id)} onMouseLeave={() => onPoint(null)}>
          <th scope="row">
            <button type="button" class="swatch" aria-pressed={!isOff} title="Click: only this. Ctrl+click: hide"
              aria-label={`Only ${titleOf(line, names, queries)}`} onClick={event => toggle(line, event)}>
              <svg width="16" height="12" aria-hidden="true"><line x1="0" x2="16" y1="6" y2="6" stroke={colourOf(look, palette)}
                stroke-width="3" stroke-dasharray={isDashed(look) ? '4 2' : undefined} /></svg>
            </button>
            {line.title ? <span>{line.title}</span> : <>
              <span class="mono">{'__name__' in names ? '' : line.labels.__name__}</span>
              <LabelList labels={line.labels} without={names} />
              {seriesName(line.labels, names) === '{}' && <span class="mono">{titleOf(line, names, queries)}</span>}
            </>}
          </th>
          <td class="number">{valueText(line.newest, measure)}</td>
          <td class="number">{valueText(line.max, measure)}</td>
          <td class="number">{valueText(line.mean, measure)}</td>
        </tr>
      })}</tbody>
    </table>
    {!all && lines.length > ROWS_MAX && <button type="button" class="plain" onClick={() => setAll(true)}>Show all {lines.length}</button>}
  </div>
}

/** The size and freshness of the answer, in one line above the graph. */
export function Worth({data, took, isLive}: {data: GraphData, took?: number, isLive: boolean}) {
  const count = data.answers.reduce((sum, answer) => sum + answer.length, 0)
  const {freshness, grid} = data
  const more = data.answers.some(isHeat) ? '' : count > LINES_MAX ? `, the largest ${LINES_MAX} drawn` : count > LOOKS_MAX ? ', the 8 largest in colour' : ''
  if (freshness?.consistency === 'eventual') {
    const shards = freshness.shardsIncomplete
    const where = shards.length ? ` (shard${shards.length > 1 ? 's' : ''} ${shards.join(', ')})` : ''
    const newest = freshness.newestMs ? ` Newest here ${timeText(freshness.newestMs, isUtc.value)}, ${agoText(freshness.newestMs)}.` : ''
    return <Notice state="warning">No majority: newest samples may be missing{where}.{newest}</Notice>
  }
  return <p class="worth">
    {count} series{more} · step {durationText(grid.step * 1000)}
    {took !== undefined && ` · ${took < 1000 ? `${Math.round(took)} ms` : `${(took / 1000).toFixed(1)} s`}`}
    {' · '}everything acknowledged up to {timeText(Math.min(data.atMs, isLive && grid.step <= 60 ? data.atMs : grid.end * 1000), isUtc.value)}
  </p>
}
