// A panel of a saved dashboard, as Grafana shows it. Colours stand beside numbers and not in them: many could not be read on both backgrounds.
import {useEffect, useMemo, useState} from 'preact/hooks'

import {named} from '../board/fill.ts'
import {measureIn, panelOf} from '../board/model.ts'
import {type Drawn, type PanelProps, PanelView} from '../board/panel.tsx'
import {SERIES_MAX} from '../board/ranges.ts'
import {Graph} from '../graph/graph.tsx'
import {isHeat} from '../graph/heat.ts'
import {type Bucket, type Series, toNumber} from '../graph/matrix.ts'
import {isDark, isUtc} from '../parts/settings.ts'
import {type Range, timeText} from '../parts/time.ts'
import {PLAIN} from '../parts/unit.ts'
import type {Setting} from './library.ts'
import {Lines, Swatch} from './lines.tsx'
import {type Current, type Loose, current} from './migrate.ts'
import {type Picture, type State, type Table, type Value, pictureOf} from './picture.ts'
import {obstacleOf, omissionsOf, rangeOf, stepOf} from './plan.ts'
import './grafana.css'

const VALUES_MAX = 200

const settingOf = ({variables}: Pick<Drawn, 'variables'>): Setting => ({variables, isDark: isDark.value, isUtc: isUtc.value})
const more = (count: number) => count > 0 && <p class="faint">and {count} more</p>

/** The text of a panel that is written in HTML. A parsed document runs and loads nothing. */
function withoutTags(text: string): string {
  return /<\/\w+>|<(br|img)\b/.test(text) ? new DOMParser().parseFromString(text.replace(/<(style|script)\b[\s\S]*?<\/\1>|\sstyle=("[^"]*"|'[^']*')/g, ''), 'text/html').body.textContent.trim() : text
}

export function GrafanaPanel(props: PanelProps) {
  const {panel: {raw: original, x, y, width, height}, variables} = props
  try {
    const raw = current(original)
    const panel = {...panelOf(raw), x, y, width, height}
    if (panel.kind === 'text') return <PanelView {...props} panel={{...panel, text: withoutTags(panel.text)}} />
    const {range, name} = rangeOf(raw, props.range, settingOf(props))
    const title = name && !raw.hideTimeOverride ? `${panel.title} (${name})`.trim() : panel.title
    const remarks = omissionsOf(raw).map(text => <p class="warning remark">{text}</p>)
    return <PanelView {...props} panel={{...panel, title}} range={range} step={stepOf(raw, range, variables, innerWidth * width / 24)} Body={Body} remarks={remarks} obstacle={obstacleOf(raw)} />
  } catch (error) {
    return <PanelView {...props} obstacle={`Not drawn. ${(error as Error).message}`} />
  }
}

function Body(props: Drawn & PanelProps) {
  const {panel, answered} = props
  const all = answered.series.flat()
  const isHeatmap = panel.type === 'heatmap' && answered.series.some(isHeat)
  return <>
    {answered.series.some(({length}) => length >= SERIES_MAX) && <p class="warning remark">Only the first {SERIES_MAX} series of a query are counted.</p>}
    {!isHeatmap && all.some(({histograms}) => histograms) && <p class="warning remark">Native histograms are left out: only a heatmap shows them.</p>}
    {!isHeatmap && panel.type === 'heatmap' && all.length > 0 && <p class="warning remark">Drawn as lines: a heatmap needs buckets with the label “le”.</p>}
    {isHeatmap ? <Heatmap {...props} /> : <Computed {...props} />}
  </>
}

/** The page's own heatmap, whose bounds are in seconds or bytes. */
function Heatmap({panel, answered: {series, queries, grids}, onZoom}: Drawn & PanelProps) {
  const {options, yAxis} = panel.raw as Loose
  const {measure, factor} = measureIn(options.yAxis?.unit ?? yAxis?.format ?? '') ?? {measure: PLAIN, factor: 1}
  const [kept] = useState(new Map<string, number>())
  const data = useMemo(() => {
    const scaled = (bound: string) => Number.isFinite(toNumber(bound)) ? String(toNumber(bound) * factor) : bound
    const inUnit = ({metric, values, histograms}: Series): Series => ({
      values, metric: metric.le ? {...metric, le: scaled(metric.le)} : metric,
      histograms: histograms?.map(([time, own]) => [time, {...own, buckets: own.buckets?.map(([rule, lower, upper, count]): Bucket => [rule, scaled(lower), scaled(upper), count])}]),
    })
    const grid = grids[series.findIndex(isHeat)]
    return {answers: series.filter((all, at) => isHeat(all) && grids[at].step === grid.step).map(all => all.map(inUnit)), grid, atMs: Date.now()}
  }, [series])
  return <Graph data={data} measure={measure} kept={kept} queries={queries} onZoom={onZoom} height={Math.max(100, panel.height * 38 - 60)} />
}

function Computed(props: Drawn & PanelProps) {
  const {panel, answered, range, variables, onZoom} = props
  const raw = panel.raw as Current
  const setting = settingOf(props)
  const [picture, setPicture] = useState<Picture | null>(null)
  useEffect(() => {
    let isGone = false
    pictureOf(raw, panel.queries, answered, setting).catch((error): Picture => ({kind: 'nothing', text: `Not drawn: its settings cannot be applied to these answers (${error.message ?? error}).`}))
      .then(picture => { if (!isGone) setPicture(picture) })
    return () => { isGone = true }
  }, [answered, setting.isDark, setting.isUtc, JSON.stringify(variables.map(({chosen}) => chosen))])
  const {legend, colorMode} = raw.options
  if (!picture) return <p class="faint">…</p>
  switch (picture.kind) {
    case 'nothing': return <p class="faint">{picture.text}</p>
    case 'lines': return <Lines {...picture} hasLegend={legend?.showLegend !== false && legend?.displayMode !== 'hidden'} title={named(panel.title, variables)} range={range} setting={setting} onZoom={onZoom} />
    case 'tables': return <Tables tables={picture.tables} />
    case 'states': return <States rows={picture.rows} range={range} />
    default: return <Values {...picture} isFilled={/^background/.test(colorMode)} />
  }
}

/** A number for each series: large, as bars, or as the parts of a circle. */
function Values({kind, values: all, isFilled}: {kind: 'numbers' | 'bars' | 'pie', values: Value[], isFilled: boolean}) {
  const values = all.slice(0, VALUES_MAX)
  let begin = 0
  return <div class={`figures ${kind}${isFilled ? ' filled' : ''}`} tabIndex={0} role="group" aria-label="Values">
    {kind === 'pie' && <svg viewBox="-200 -200 400 400" aria-hidden="true">{values.map(({share = 0, colour}) =>
      <circle r="100" fill="none" stroke={colour} stroke-width="200" pathLength={1} stroke-dasharray={`${share} 1`} stroke-dashoffset={share - (begin += share)} />)}</svg>}
    <ul class="values">{values.map(({name, text, colour, share = 0}) => <li style={{'--colour': colour, '--share': share}}>
      {name && <span title={name}>{kind === 'pie' && <Swatch colour={colour} />} {name}</span>}
      <strong>{text}{kind === 'pie' && <small> {Number((share * 100).toFixed(1))}%</small>}</strong>
    </li>)}</ul>
    {more(all.length - values.length)}
  </div>
}

function Tables({tables}: {tables: Table[]}) {
  const [chosen, choose] = useState(0)
  const {columns, rows, rowCount, footer} = tables[chosen] ?? tables[0]
  const align = (at: number) => columns[at].isNumber ? 'number' : undefined
  return <>
    <div class="scroll rows" tabIndex={0} role="region" aria-label="Rows"><table>
      <thead><tr>{columns.map(({name}, at) => <th scope="col" class={align(at)}>{name}</th>)}</tr></thead>
      <tbody>{rows.map(row => <tr>{row.map(({text, colour}, at) => <td class={align(at)} style={{'--colour': colour}}>{text}</td>)}</tr>)}</tbody>
      {footer && <tfoot><tr>{footer.map((text, at) => <td class={align(at)}>{text}</td>)}</tr></tfoot>}
    </table>{more(rowCount - rows.length)}</div>
    {tables.length > 1 && <select aria-label="Table" value={chosen} onChange={event => choose(Number(event.currentTarget.value))}>
      {tables.map(({name}, at) => <option value={at}>{name}</option>)}</select>}
  </>
}

function States({rows, range: {startMs, endMs}}: {rows: {name: string, states: State[]}[], range: Range}) {
  const place = (ms: number) => Math.min(100, Math.max(0, (ms - startMs) / (endMs - startMs) * 100))
  const time = (ms: number) => timeText(ms, isUtc.value)
  return <div class="scroll rows" tabIndex={0} role="region" aria-label="States"><table class="states">
    <tbody>{rows.slice(0, VALUES_MAX).map(({name, states}) => <tr><th scope="row">{name}</th><td><div>{states.map(({text, colour, from, to}) =>
      <span title={`${text}, ${time(from)} to ${time(to)}`} style={{left: `${place(from)}%`, width: `${place(to) - place(from)}%`, '--colour': colour}}>{text}</span>)}</div></td></tr>)}</tbody>
    <tfoot><tr><td /><td class="faint">{time(startMs)} to {time(endMs)}</td></tr></tfoot>
  </table>{more(rows.length - VALUES_MAX)}</div>
}
