// Which programs a job runs, and its charts as a dashboard in Grafana's JSON: the page draws that like any other, and it can be kept or exported.
import type {RawPanel} from '../board/schema.ts'
import {DATABASES_AND_BROKERS} from './databases.ts'
import {type Chart, type Program, forJob} from './define.ts'
import {MACHINES} from './machines.ts'
import {MONITORING} from './monitoring.ts'
import {RUNTIMES} from './runtimes.ts'
import {TRAFFIC} from './traffic.ts'

export const PROGRAMS: Program[] = [...MACHINES, ...DATABASES_AND_BROKERS, ...TRAFFIC, ...MONITORING]

export interface Part {
  title: string
  charts: Chart[]
  /** How many of them the first page shows. */
  first: number
}

export interface Recognised {
  programs: Part[]
  runtimes: Part[]
  /** Metrics that none of them stands for. */
  others: string[]
}

/** By the job's metrics; its name does not matter. */
export function recognise(names: string[], jobMatcher: string): Recognised {
  const present = new Set(names)
  const [programs, runtimes] = [PROGRAMS, RUNTIMES].map(all => all.filter(({signs}) => signs.some(sign => present.has(sign))))
  const parts = (found: Program[], first: number) => found.map((program): Part => ({
    title: program.name, charts: program.charts.flatMap(chart => forJob(chart, jobMatcher, present) ?? []), first: program.first ?? first,
  })).filter(({charts}) => charts.length)
  return {programs: parts(programs, 4), runtimes: parts(runtimes, 2), others: names.filter(name => ![...programs, ...runtimes].some(({owns}) => owns.test(name)))}
}

/** With several instances, a line that is kept apart by instance names it. */
export function withInstances(part: Part): Part {
  const named = ([legend, query]: [string, string | string[]]) => [query.includes('by (instance') ? `${legend} {{instance}}`.trim() : legend, query]
  return {...part, charts: part.charts.map(chart => ({...chart, lines: Object.fromEntries(Object.entries(chart.lines).map(named))}))}
}

const [WIDTH, HEIGHT] = [6, 8]

function panelOf({title, unit, lines, help, limits, isStacked}: Chart, at: number, top: number): RawPanel {
  const steps = limits?.map((value, level) => ({color: level ? 'red' : 'orange', value})).filter(({value}) => Number.isFinite(value))
  return {
    type: 'timeseries', title, description: help, gridPos: {x: at * WIDTH % 24, y: top + Math.floor(at * WIDTH / 24) * HEIGHT, w: WIDTH, h: HEIGHT},
    targets: Object.entries(lines).map(([legend, expr], at) => ({refId: String.fromCharCode(65 + at), expr: String(expr), legendFormat: legend || title})),
    fieldConfig: {defaults: {
      unit, thresholds: steps && {mode: 'absolute', steps: [{color: 'green', value: null}, ...steps]},
      custom: {axisSoftMin: 0, stacking: {mode: isStacked ? 'normal' : 'none'}, thresholdsStyle: {mode: steps ? 'dashed' : 'off'}},
    }},
  }
}

/** The text of a dashboard with a row for each part. */
export function dashboardOf(title: string, parts: Pick<Part, 'title' | 'charts'>[]): string {
  let top = 0
  const panels = parts.flatMap((part): RawPanel[] => {
    const row = {type: 'row', title: part.title, gridPos: {x: 0, y: top, w: 24, h: 1}}
    const own = part.charts.map((chart, at) => panelOf(chart, at, top + 1))
    top += 1 + Math.ceil(own.length * WIDTH / 24) * HEIGHT
    return [row, ...own]
  })
  return JSON.stringify({title, schemaVersion: 39, time: {from: 'now-1h', to: 'now'}, panels: panels.map((panel, at) => ({id: at + 1, ...panel}))}, null, 2)
}
