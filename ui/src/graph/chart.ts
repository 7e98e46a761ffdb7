// Draws one graph. uPlot has the axes, the cursor and stacks; drawn here are lines, heatmaps, marks, the strip of what may be
// missing, and the line that is pointed at, without drawing all others again.
import uPlot from 'uplot'

import {dateTimeText} from '../parts/time.ts'
import {type Measure, axisTexts, valueText} from '../parts/unit.ts'
import {type Colours, type Look, colourOf, isDashed} from './colours.ts'
import {type Heat, shade} from './heat.ts'
import {type Grid, type Line, corners, lonePoints, span, stacked, timesOf} from './matrix.ts'

/** Something at a time: an exemplar (a diamond at its value) or an event (a triangle on the axis). */
export interface Mark {
  time: number
  value: number | null
  kind: 'exemplar' | 'event'
  text: string
  address?: string
}

export interface Picture {
  grid: Grid
  /** Those that are shown, largest first. */
  lines: Line[]
  looks: Map<string, Look>
  heat: Heat | null
  marks: Mark[]
  measure: Measure
  isStacked: boolean
  isLogarithmic: boolean
  fromZero: boolean | null
  isUtc: boolean
  /** From this time on samples may be missing. */
  incompleteFrom: number | null
  threshold?: number | null
  colours: Colours
  height: number
  /** Small and one of many: no date where the time tells it, and a grey threshold with a caption. */
  isTile?: boolean
}

/** What is under the pointer. */
export interface Point {
  /** Of a line; null in a heatmap. */
  line: Line | null
  mark?: Mark
  time: number
  value: number | null
  text?: string
  left: number
  top: number
}

export interface Listeners {
  zoomed(start: number, end: number): void
  pointed(point: Point | null): void
  /** Called when a threshold was dragged from the axis. */
  pulled?(threshold: number): void
}

const REACH_PX = 24
/** The least width of the value axis. */
const AXIS_PX = 56
const DIGIT_PX = 7
const TIMES_PX = 40
/** Seconds between the times below a tile. uPlot's own steps jump from one minute to five, which can leave a single time. */
const TILE_STEPS = [1, 5, 15, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 14400, 28800, 43200]
/** By how many of the screen's pixels a line may miss a value; the grey lines of a crowded graph by more. */
const TOLERANCE_PX = {line: 0.25, context: 0.5}
const FONT = '12px system-ui, sans-serif'

export class Chart {
  private readonly plot: uPlot
  private readonly overlay = document.createElement('canvas')
  private readonly columns: (number | null)[][]
  private readonly times: number[]
  private lifted: string | null = null
  /** Of the axis: a heatmap counts how often, but its axis is what was measured. */
  private readonly vertical: Measure

  constructor(host: HTMLElement, private readonly picture: Picture, private readonly listeners: Listeners) {
    this.times = timesOf(picture.grid)
    this.vertical = picture.heat ? {...picture.measure, isRate: false} : picture.measure
    this.columns = picture.isStacked ? stacked(picture.lines) : picture.lines.map(line => line.values)
    host.replaceChildren()
    this.plot = new uPlot(this.options(host.clientWidth), [this.times, ...this.layers().map(at => this.columns[at])], host)
    this.overlay.className = 'overlay'
    this.overlay.setAttribute('aria-hidden', 'true')
    this.plot.over.prepend(this.overlay)
    if (listeners.pulled && !picture.heat) this.makeAxisPullable(listeners.pulled)
  }

  private makeAxisPullable(pulled: (threshold: number) => void): void {
    const {over} = this.plot
    const [axis, line] = [document.createElement('div'), document.createElement('div')]
    Object.assign(axis, {className: 'pull', title: 'Pull a threshold from here'})
    Object.assign(axis.style, {width: `${this.left}px`, bottom: `${TIMES_PX}px`})
    Object.assign(line, {className: 'pulled', hidden: true})
    axis.addEventListener('click', event => event.stopPropagation())
    axis.addEventListener('pointerdown', event => {
      event.preventDefault()
      axis.setPointerCapture(event.pointerId)
      let threshold: number | null = null
      const move = ({clientY}: PointerEvent) => {
        const top = Math.min(over.clientHeight, Math.max(0, clientY - over.getBoundingClientRect().top))
        threshold = Number(this.plot.posToVal(top, 'y').toPrecision(3))
        Object.assign(line, {hidden: false, textContent: valueText(threshold, this.vertical)})
        line.style.top = `${top}px`
      }
      axis.addEventListener('pointermove', move)
      axis.addEventListener('lostpointercapture', () => {
        axis.removeEventListener('pointermove', move)
        if (threshold !== null) pulled(threshold)
      }, {once: true})
    })
    over.append(line)
    over.parentElement!.append(axis)
  }

  /** Where the drawing begins, right of the axis. */
  private get left(): number {
    return this.plot.bbox.left / devicePixelRatio
  }

  private get hasDates(): boolean {
    const {isTile, grid} = this.picture
    return !isTile || grid.end - grid.start > 86400
  }

  destroy(): void {
    this.plot.destroy()
  }

  /** Of a stack: indices into `lines` in the order of drawing, the largest last. */
  private layers(): number[] {
    const {lines, isStacked} = this.picture
    return isStacked ? lines.map((_, at) => lines.length - 1 - at) : []
  }

  private options(width: number): uPlot.Options {
    const {picture} = this
    const {colours, heat} = picture
    const line = {stroke: colours.grid, width: 1}
    const axis = {stroke: colours.text, font: FONT, grid: line, ticks: {...line, size: 4}, border: {show: false}}
    const isLogarithmic = picture.isLogarithmic || heat !== null
    const reached = picture.isStacked ? this.columns : picture.lines.map(line => line.bounds)
    const [lower, upper] = heat ? [heat.lower, heat.upper] : span([...reached, [picture.threshold ?? null]], picture.isStacked ? true : picture.fromZero)
    const vertical: uPlot.Range.MinMax = isLogarithmic && !heat ? [Math.min(leastPositive(this.columns), upper / 10), upper] : [lower, upper]
    return {
      width: Math.max(200, width), height: picture.height, padding: [8, 28, 0, 0],
      tzDate: time => picture.isUtc ? uPlot.tzDate(new Date(time * 1000), 'Etc/UTC') : new Date(time * 1000),
      legend: {show: false},
      scales: {
        x: {range: [picture.grid.start, Math.max(picture.grid.end, picture.grid.start + picture.grid.step)]},
        y: {range: vertical, distr: isLogarithmic ? 3 : 1},
      },
      axes: [
        {
          ...axis, ...this.hasDates ? {size: TIMES_PX, space: 76} : {size: 24, space: 60, incrs: TILE_STEPS}, lineGap: 1.3,
          values: (_, splits, __, ___, step) => this.timeTexts(splits, step),
        },
        {
          ...axis, size: (_, texts) => Math.max(AXIS_PX, 12 + DIGIT_PX * Math.max(0, ...(texts ?? []).map(text => text?.length ?? 0))), gap: 4, space: 32,
          incrs: picture.measure.unit === 'B' ? binarySteps() : undefined,
          values: (_, splits) => axisTexts(splits, this.vertical),
          filter: isLogarithmic ? (_, splits) => sparse(splits) : undefined,
        },
      ],
      series: [{}, ...this.layers().map(at => this.layer(at))],
      bands: picture.isStacked ? this.bands() : [],
      cursor: {
        points: {show: false}, y: false, drag: {x: true, y: false, setScale: false, dist: 4},
        sync: {key: 'page', setSeries: false}, bind: {dblclick: () => () => null},
      },
      hooks: {
        drawAxes: [plot => { if (heat) this.drawHeat(plot, heat) }],
        draw: [plot => { if (!picture.isStacked) this.drawLines(plot) }, plot => this.drawMarks(plot)],
        setSelect: [plot => this.select(plot)],
        setCursor: [plot => this.point(plot)],
      },
    }
  }

  private layer(at: number): uPlot.Series {
    const {lines, looks, colours} = this.picture
    const look = looks.get(lines[at].id) ?? null
    const stroke = colourOf(look, colours)
    const alone = lonePoints(this.columns[at])
    return {
      stroke, width: look === null ? 1 : 1.5, dash: isDashed(look) ? [6, 4] : undefined, pxAlign: 0, fill: at === 0 ? `${stroke}40` : undefined,
      points: {show: alone.length > 0, filter: () => alone.length ? alone : null, size: 4, fill: stroke, width: 0},
    }
  }

  /** Context first, so that the colours lie above it; of those the largest last. */
  private drawLines(plot: uPlot): void {
    const {ctx, bbox} = plot
    const {lines, looks, colours, heat} = this.picture
    const ratio = devicePixelRatio
    const draw = lineDrawer(plot, ctx)
    ctx.save()
    ctx.beginPath()
    ctx.rect(bbox.left - 2 * ratio, bbox.top - 2 * ratio, bbox.width + 4 * ratio, bbox.height + 4 * ratio)
    ctx.clip()
    let before: Look | undefined
    for (const line of lines.toReversed()) {
      const look = looks.get(line.id) ?? null
      if (look !== before) {
        ctx.strokeStyle = ctx.fillStyle = colourOf(look, colours)
        ctx.lineWidth = (look === null ? 1 : heat ? 2 : 1.5) * ratio
        ctx.lineJoin = look === null ? 'bevel' : 'round'
        ctx.setLineDash(isDashed(look) ? [6, 4] : [])
      }
      before = look
      draw(line.values, look === null ? TOLERANCE_PX.context : TOLERANCE_PX.line)
    }
    ctx.restore()
  }

  /** Between each line and the one below it. */
  private bands(): uPlot.Band[] {
    const {lines, looks, colours} = this.picture
    const position = (at: number) => lines.length - at
    return lines.slice(1).map((line, below) => ({
      series: [position(below + 1), position(below)],
      fill: `${colourOf(looks.get(line.id) ?? null, colours)}40`,
    }))
  }

  private timeTexts(splits: number[], step: number): string[] {
    return splits.map((time, at) => {
      const [date, clock] = dateTimeText(time * 1000, this.picture.isUtc).split(' ')
      const text = step < 60 ? clock : clock.slice(0, 5)
      const isNewDay = at === 0 || clock === '00:00:00' || step >= 86400
      return isNewDay && this.hasDates ? `${text}\n${date.slice(5)}` : text
    })
  }

  private select(plot: uPlot): void {
    const {left, width} = plot.select
    if (width < 4) return
    const [start, end] = [plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x')]
    plot.setSelect({left: 0, top: 0, width: 0, height: 0}, false)
    this.listeners.zoomed(start, end)
  }

  private point(plot: uPlot): void {
    const {left = -1, top = -1} = plot.cursor
    if (left < 0) return this.listeners.pointed(null)
    // The other graphs' crosshair moves this one too; only the one under the pointer shows a tip.
    if (!plot.over.matches(':hover')) return
    this.listeners.pointed(this.markAt(left, top) ?? this.lineAt(left, top) ?? this.cellAt(left, top))
  }

  private lineAt(left: number, top: number): Point | null {
    const at = this.plot.posToIdx(left)
    let nearest: Point | null = null
    // Over a heatmap a line must be touched, else the cells could not be read.
    let distance = this.picture.heat ? 6 : REACH_PX
    this.picture.lines.forEach((line, index) => {
      const height = this.columns[index][at]
      if (height === null || height === undefined) return
      const y = this.plot.valToPos(height, 'y')
      if (Math.abs(y - top) >= distance) return
      distance = Math.abs(y - top)
      nearest = {line, time: this.times[at], value: line.values[at], left: this.plot.valToPos(this.times[at], 'x') + this.left, top: y}
    })
    return nearest
  }

  private cellAt(left: number, top: number): Point | null {
    const at = this.plot.posToIdx(left)
    const value = this.plot.posToVal(top, 'y')
    const cell = this.picture.heat?.columns[at]?.find(one => one.lower <= value && value < one.upper)
    if (!cell) return null
    const between = `${valueText(cell.lower, this.vertical)} to ${valueText(cell.upper, this.vertical)}`
    const often = valueText(cell.count, {unit: '', isRate: this.picture.measure.isRate})
    return {line: null, time: this.times[at], value: cell.count, text: `${between}: ${often}`, left: left + this.left, top}
  }

  private markPlace(mark: Mark): [number, number] {
    const {height} = this.plot.rect
    const y = mark.value === null ? height - 5 : this.plot.valToPos(mark.value, 'y')
    return [this.plot.valToPos(mark.time, 'x'), Math.min(height - 5, Math.max(5, Number.isFinite(y) ? y : height - 5))]
  }

  private markAt(left: number, top: number): Point | null {
    for (const mark of this.picture.marks) {
      const [x, y] = this.markPlace(mark)
      if (Math.abs(x - left) < 7 && Math.abs(y - top) < 7) {
        return {line: null, mark, time: mark.time, value: mark.value, text: mark.text, left: x + this.left, top: y}
      }
    }
    return null
  }

  /** The point of a line at an index, for arrow keys. */
  pointOf(id: string, at: number): Point | null {
    const index = this.picture.lines.findIndex(line => line.id === id)
    const height = this.columns[index]?.[at] ?? null
    if (index < 0 || height === null) return null
    const line = this.picture.lines[index]
    const left = this.plot.valToPos(this.times[at], 'x')
    this.plot.setCursor({left, top: this.plot.valToPos(height, 'y')}, false)
    return {line, time: this.times[at], value: line.values[at], left: left + this.left, top: this.plot.valToPos(height, 'y')}
  }

  /** Draws one line on top and the others pale, on a canvas of its own. */
  lift(id: string | null): void {
    if (id === this.lifted) return
    this.lifted = id
    const {width, height} = this.plot.bbox
    const ratio = devicePixelRatio
    Object.assign(this.overlay, {width, height})
    Object.assign(this.overlay.style, {width: `${width / ratio}px`, height: `${height / ratio}px`})
    const index = this.picture.lines.findIndex(line => line.id === id)
    const context = this.overlay.getContext('2d')
    if (index < 0 || !context) return
    const {colours, looks, lines} = this.picture
    if (!this.picture.heat) {
      context.fillStyle = `${colours.surface}b3`
      context.fillRect(0, 0, width, height)
    }
    const look = looks.get(lines[index].id) ?? null
    context.strokeStyle = context.fillStyle = look === null ? colours.text : colourOf(look, colours)
    context.lineWidth = 2.5 * ratio
    context.lineJoin = context.lineCap = 'round'
    context.translate(-this.plot.bbox.left, -this.plot.bbox.top)
    lineDrawer(this.plot, context)(this.columns[index], TOLERANCE_PX.line)
  }

  private drawHeat(plot: uPlot, heat: Heat): void {
    const {ctx} = plot
    const {start, step} = this.picture.grid
    heat.columns.forEach((column, at) => {
      const left = Math.round(plot.valToPos(start + (at - 0.5) * step, 'x', true))
      const right = Math.round(plot.valToPos(start + (at + 0.5) * step, 'x', true))
      for (const cell of column) {
        const top = Math.round(plot.valToPos(cell.upper, 'y', true))
        const bottom = Math.round(plot.valToPos(cell.lower, 'y', true))
        ctx.fillStyle = this.picture.colours.heat[shade(cell.count, heat)]
        const from = Math.max(left, plot.bbox.left)
        ctx.fillRect(from, top, Math.max(1, Math.min(right, plot.bbox.left + plot.bbox.width) - from), Math.max(1, bottom - top))
      }
    })
  }

  private drawMarks(plot: uPlot): void {
    const {ctx, bbox} = plot
    const {colours, incompleteFrom, marks, threshold} = this.picture
    const ratio = devicePixelRatio
    ctx.save()
    ctx.beginPath()
    ctx.rect(bbox.left, bbox.top, bbox.width, bbox.height)
    ctx.clip()
    if (incompleteFrom !== null) hatch(ctx, Math.max(bbox.left, plot.valToPos(incompleteFrom, 'x', true)), bbox, colours.warning, ratio)
    if (threshold != null) {
      ctx.strokeStyle = this.picture.isTile ? colours.context : colours.critical
      ctx.lineWidth = 1.5 * ratio
      ctx.setLineDash([6 * ratio, 4 * ratio])
      const y = plot.valToPos(threshold, 'y', true)
      ctx.strokeRect(bbox.left - 10, y, bbox.width + 20, bbox.height * 9)
      ctx.setLineDash([])
      if (this.picture.isTile) {
        Object.assign(ctx, {font: FONT.replace('12', String(11 * ratio)), fillStyle: colours.text, textAlign: 'left', textBaseline: 'middle'})
        ctx.fillText(`warning at ${valueText(threshold, this.vertical)}`, bbox.left + 4 * ratio, y + (y - bbox.top > 16 * ratio ? -8 : 9) * ratio)
      }
    }
    for (const mark of marks) {
      const [x, y] = this.markPlace(mark)
      drawMark(ctx, mark.kind, bbox.left + x * ratio, bbox.top + y * ratio, 5 * ratio, colours)
    }
    ctx.restore()
  }
}

function hatch(ctx: CanvasRenderingContext2D, left: number, bbox: uPlot.BBox, colour: string, ratio: number): void {
  const right = bbox.left + bbox.width
  ctx.save()
  ctx.beginPath()
  ctx.rect(left, bbox.top, right - left, bbox.height)
  ctx.clip()
  ctx.strokeStyle = `${colour}66`
  ctx.lineWidth = ratio
  ctx.beginPath()
  for (let x = left - bbox.height; x < right; x += 8 * ratio) {
    ctx.moveTo(x, bbox.top + bbox.height)
    ctx.lineTo(x + bbox.height, bbox.top)
  }
  ctx.stroke()
  ctx.restore()
}

function drawMark(ctx: CanvasRenderingContext2D, kind: Mark['kind'], x: number, y: number, size: number, colours: Colours): void {
  ctx.fillStyle = kind === 'exemplar' ? colours.warning : colours.accent
  ctx.strokeStyle = colours.surface
  ctx.lineWidth = size / 4
  ctx.beginPath()
  ctx.moveTo(x, y - size)
  ctx.lineTo(x + size, kind === 'exemplar' ? y : y + size)
  if (kind === 'exemplar') ctx.lineTo(x, y + size)
  ctx.lineTo(x - size, kind === 'exemplar' ? y : y + size)
  ctx.closePath()
  ctx.fill()
  ctx.stroke()
}

/** Draws lines with steps of equal length, in the context's style. A value between two gaps is a dot. */
function lineDrawer(plot: uPlot, ctx: CanvasRenderingContext2D): (column: (number | null)[], tolerancePx: number) => void {
  const {x, y} = plot.scales
  const [left, right] = [x.min!, x.max!].map(time => plot.valToPos(time, 'x', true))
  const [bottom, top] = [y.min!, y.max!].map(value => plot.valToPos(value, 'y', true))
  const isLinear = y.distr !== 3
  const up = isLinear ? (top - bottom) / (y.max! - y.min!) : 1
  const [origin, least] = isLinear ? [bottom, y.min!] : [0, 0]
  return (column, tolerancePx) => {
    const values = isLinear ? column : column.map(value => value === null ? null : plot.valToPos(value, 'y', true))
    const steps = corners(values, tolerancePx / Math.abs(up))
    const across = (right - left) / Math.max(1, column.length - 1)
    let dots: Path2D | undefined
    ctx.beginPath()
    for (let at = 0, isGap = true; at < steps.length; isGap = steps[at++] === null) {
      const step = steps[at]
      if (step === null) continue
      const x = left + step * across, y = origin + (values[step]! - least) * up
      if (!isGap) ctx.lineTo(x, y)
      else if (steps[at + 1]) ctx.moveTo(x, y)
      else {
        (dots ??= new Path2D()).moveTo(x, y)
        dots.arc(x, y, 2 * devicePixelRatio, 0, 2 * Math.PI)
      }
    }
    ctx.stroke()
    if (dots) ctx.fill(dots)
  }
}

function leastPositive(columns: (number | null)[][]): number {
  return columns.flat().reduce<number>((least, value) => value !== null && value > 0 && value < least ? value : least, Infinity)
}

/** Bytes are counted in powers of two. */
function binarySteps(): number[] {
  return Array.from({length: 60}, (_, at) => 2 ** (at - 3))
}

/** Of a logarithmic axis only 1, 2 and 5 of each decade, or the decades alone when there are many. */
function sparse(splits: number[]): (number | null)[] {
  const wanted = splits.length > 40 ? [1] : splits.length > 15 ? [1, 3] : [1, 2, 5]
  return splits.map(value => wanted.includes(Math.round(value / 10 ** Math.floor(Math.log10(value) + 1e-9))) ? value : null)
}
