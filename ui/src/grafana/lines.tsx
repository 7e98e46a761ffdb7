// A time series of Grafana. Unlike the page's own graph it has an axis for each unit, and each line has its own colour, style and stack.
import {colorManipulator, formattedValueToString} from '@grafana/data'
import {useLayoutEffect, useMemo, useRef, useState} from 'preact/hooks'
import uPlot from 'uplot'

import {colours} from '../graph/colours.ts'
import {lonePoints} from '../graph/matrix.ts'
import {type Range, dateTimeText, timeText} from '../parts/time.ts'
import {type Setting, textOf, themeOf} from './library.ts'
import type {Line} from './picture.ts'
import {type Column, heightsOf, scaleOf} from './stacks.ts'

const LEGEND_ROWS_MAX = 100
const TIP_ROWS_MAX = 8

interface Props {
  lines: Line[]
  calculations: string[]
  hasLegend: boolean
  title: string
  range: Range
  setting: Setting
  onZoom: (startMs: number, endMs: number) => void
}

export function Lines(props: Props) {
  const {lines, calculations, hasLegend, title, setting} = props
  const host = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | null>(null)
  const [only, setOnly] = useState<string | null>(null)
  const [point, setPoint] = useState<number | null>(null)
  const shown = useMemo(() => lines.some(({name}) => name === only) ? lines.filter(({name}) => name === only) : lines, [lines, only])
  const [times, ...columns] = useMemo(() => uPlot.join(shown.map(({times, values}) => [times, values])) as [number[], ...Column[]], [shown])
  useLayoutEffect(() => {
    const box = host.current!
    const size = () => ({width: Math.max(100, box.clientWidth), height: Math.max(40, box.clientHeight)})
    const {heights, below} = heightsOf(shown, columns)
    const own = plot.current = new uPlot({...size(), ...optionsOf({...props, lines: shown}, heights, below, setPoint)}, [times, ...heights], box)
    const observer = new ResizeObserver(() => { if (size().width !== own.width || size().height !== own.height) own.setSize(size()) })
    observer.observe(box)
    return () => { observer.disconnect(); own.destroy() }
  }, [shown])
  const move = (event: KeyboardEvent) => {
    const last = times.length - 1
    const next = {ArrowLeft: (point ?? last + 1) - 1, ArrowRight: (point ?? last) + 1, Home: 0, End: last}[event.key]
    if (next === undefined) return
    event.preventDefault()
    event.stopPropagation()
    const at = Math.min(last, Math.max(0, next))
    plot.current!.setCursor({left: plot.current!.valToPos(times[at], 'x'), top: 0})
    setPoint(at)
  }
  const pointed = point === null ? [] : shown.flatMap((line, at) => {
    // A line with a longer step shows its last value.
    const value = columns[at].findLast((value, index) => index <= point && value !== undefined)
    return typeof value === 'number' ? [{line, value}] : []
  }).sort((one, other) => other.value - one.value)
  const listed = lines.filter(({field}) => !field.config.custom?.hideFrom?.legend)
  return <div class="lines">
    <div class="chart" ref={host} tabIndex={0} role="img" aria-label={`${title}. Arrow keys read its points.`} onKeyDown={move} onBlur={() => setPoint(null)} />
    <div aria-live="polite">{point !== null && pointed.length > 0 && <div class="tip" style={point > times.length / 2 ? {left: 0} : {right: 0}}>
      {timeText(times[point], setting.isUtc)}
      {pointed.slice(0, TIP_ROWS_MAX).map(({line, value}) => <div><Swatch colour={line.colour} /> <strong>{textOf(line.field, value)}</strong> {line.name}</div>)}
    </div>}</div>
    {hasLegend && listed.length > 0 && <div class={`legend${calculations.length ? '' : ' names'}`} tabIndex={0} role="region" aria-label="Legend"><table>
      {calculations.length > 0 && <thead><tr><th scope="col"><span class="hidden">Series</span></th>{calculations.map(name => <th scope="col" class="number">{name}</th>)}</tr></thead>}
      <tbody>{listed.slice(0, LEGEND_ROWS_MAX).map(line => <tr class={shown.includes(line) ? '' : 'off'}>
        <th scope="row"><button type="button" class="swatch" aria-pressed={only === line.name} aria-label={`Only ${line.name}`} onClick={() => setOnly(only === line.name ? null : line.name)}>
          <Swatch colour={line.colour} /></button>{line.name}</th>
        {line.calculated.map(text => <td class="number">{text}</td>)}
      </tr>)}</tbody>
    </table>{listed.length > LEGEND_ROWS_MAX && <p class="faint">and {listed.length - LEGEND_ROWS_MAX} more</p>}</div>}
  </div>
}

export const Swatch = ({colour}: {colour?: string}) => <span class="dot" style={{background: colour}} />

function faded(colour: string, opacity: number): string {
  try {
    return colorManipulator.alpha(colour, opacity)
  } catch {
    // The library reads fewer colours than the browser does.
    return 'transparent'
  }
}

function seriesOf(line: Line, column: Column): uPlot.Series {
  const {drawStyle, lineWidth = 1, fillOpacity = 0, lineStyle, lineInterpolation, showPoints, spanNulls} = line.field.config.custom ?? {}
  const paths = drawStyle === 'bars' ? uPlot.paths.bars!({size: [0.6, 100]}) : drawStyle === 'points' ? () => null
    : /^step/.test(lineInterpolation) ? uPlot.paths.stepped!({align: lineInterpolation === 'stepBefore' ? -1 : 1}) : uPlot.paths.linear!()
  const isDotted = drawStyle === 'points' || showPoints === 'always'
  const alone = drawStyle === 'bars' ? [] : lonePoints(column.map(value => value === undefined ? 0 : value))
  return {
    scale: scaleOf(line), stroke: line.colour, width: lineWidth, dash: /dash|dot/.test(lineStyle?.fill) ? [6, 4] : undefined, paths, spanGaps: spanNulls === true,
    fill: fillOpacity ? faded(line.colour, fillOpacity / 100) : undefined,
    points: {show: isDotted || alone.length > 0, filter: () => isDotted ? null : alone, size: 4, width: 0, fill: line.colour},
  }
}

/** As the first line on the axis says. */
function scaleFor(line: Line): uPlot.Scale {
  const {min, max, custom: {axisSoftMin, axisSoftMax, scaleDistribution, drawStyle, stacking} = {}} = line.field.config
  if (scaleOf(line) === 'share') return {range: (_, least, most) => [least < 0 ? -1 : 0, most > 0 ? 1 : 0]}
  if (scaleDistribution?.type === 'log') return {distr: 3}
  const softMin = axisSoftMin ?? (drawStyle === 'bars' || stacking?.mode === 'normal' ? 0 : Infinity)
  return {range: (_, least, most) => {
    const [lower, upper] = uPlot.rangeNum(Math.min(least ?? 0, softMin), Math.max(most ?? 1, axisSoftMax ?? -Infinity), 0.1, true)
    return [min ?? lower, max ?? upper]
  }}
}

/** With more digits where neighbours would read the same. */
function axisTexts(line: Line, splits: (number | null)[]): string[] {
  if (scaleOf(line) === 'share') return splits.map(share => `${Math.round(share! * 100)}%`)
  const written = (decimals?: number) => splits.map(value => value === null ? '' : formattedValueToString(line.field.display!(value, decimals)))
  return [0, 1, 2, 3, 4, 6].map(written).find(texts => new Set(texts).size === texts.length && texts.join() === written(8).join()) ?? written()
}

function drawThresholds(plot: uPlot, line: Line, setting: Setting): void {
  const {thresholds, custom} = line.field.config
  if (thresholds?.mode === 'percentage' || (custom?.thresholdsStyle?.mode ?? 'off') === 'off') return
  const {ctx, bbox} = plot
  thresholds?.steps.slice(1).forEach(({value, color}, before) => {
    const y = plot.valToPos(value, scaleOf(line), true)
    ctx.fillStyle = themeOf(setting).visualization.getColorByName(color === 'transparent' ? thresholds.steps[before].color : color)
    if (y >= bbox.top && y <= bbox.top + bbox.height) ctx.fillRect(bbox.left, y, bbox.width, devicePixelRatio)
  })
}

function optionsOf({lines, range, setting, onZoom}: Props, heights: Column[], below: number[], onPoint: (at: number | null) => void): Omit<uPlot.Options, 'width' | 'height'> {
  const {grid, text} = colours(setting.isDark)
  const axis = {stroke: text, font: '12px system-ui, sans-serif', grid: {stroke: grid, width: 1}, ticks: {show: false}}
  const firsts = [...new Map(lines.toReversed().map(line => [scaleOf(line), line])).values()].sort((one, other) => lines.indexOf(one) - lines.indexOf(other))
  const timeTexts = (splits: number[], stepMs: number) => splits.map(ms => dateTimeText(ms, setting.isUtc).slice(...stepMs >= 86400e3 ? [5, 10] : [range.endMs - range.startMs > 86400e3 ? 5 : 11, stepMs < 60e3 ? 19 : 16]))
  const select = (plot: uPlot) => {
    const {left, width} = plot.select
    plot.setSelect({left: 0, top: 0, width: 0, height: 0}, false)
    if (width >= 4) onZoom(plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x'))
  }
  return {
    ms: 1, padding: [8, firsts.length > 1 ? 0 : 20, 0, 0], legend: {show: false}, tzDate: ms => setting.isUtc ? uPlot.tzDate(new Date(ms), 'Etc/UTC') : new Date(ms),
    scales: {x: {range: [range.startMs, range.endMs]}, ...Object.fromEntries(firsts.map(line => [scaleOf(line), scaleFor(line)]))},
    axes: [{...axis, size: 24, space: 90, values: (_, splits, __, ___, step) => timeTexts(splits, step)}, ...firsts.map((line, at): uPlot.Axis => ({
      ...axis, scale: scaleOf(line), side: at > 0 || line.field.config.custom?.axisPlacement === 'right' ? 1 : 3, grid: {...axis.grid, show: at === 0}, space: 28,
      show: line.field.config.custom?.axisPlacement !== 'hidden', values: (_, splits) => axisTexts(line, splits),
      incrs: /^(bytes|[kmgt]bytes|binBps|bits)$/.test(line.field.config.unit ?? '') ? Array.from({length: 70}, (_, power) => 2 ** (power - 8)) : undefined,
      size: (_, texts) => 14 + 7 * Math.max(2, ...(texts ?? []).map(text => text.length)),
    }))],
    series: [{}, ...lines.map((line, at) => seriesOf(line, heights[at]))],
    bands: below.flatMap((lower, at): uPlot.Band[] => lower < 0 ? [] : [{series: [at + 1, lower + 1], dir: heights[at].some(height => height! < 0) ? 1 : -1}]),
    cursor: {points: {show: false}, y: false, drag: {x: true, y: false, setScale: false, dist: 4}, bind: {dblclick: () => () => null}},
    hooks: {draw: [plot => firsts.forEach(line => drawThresholds(plot, line, setting))], setSelect: [select], setCursor: [plot => onPoint(plot.cursor.idx ?? null)]},
  }
}
