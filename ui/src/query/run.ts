// Runs the queries of a panel: keeps the old answer until the new one is there, tells of long ones, and stops them when
// nobody waits any more.
import {useLayoutEffect, useRef, useState} from 'preact/hooks'

import {type Answer, type Progress, Refusal, read} from '../ask.ts'
import type {GraphData} from '../graph/graph.tsx'
import {type Grid, type RawSeries, onGrid} from '../graph/matrix.ts'
import {extraFilters} from '../parts/filters.ts'
import {range} from '../parts/settings.ts'
import {grid as gridOf} from '../parts/time.ts'

export interface Running {
  sinceMs: number
  progress: Progress | null
}

export interface Run {
  data: GraphData | null
  warnings: string[]
  infos: string[]
  refusal: Refusal | null
  running: Running | null
  tookMs: number | null
  stop: () => void
}

type Matrix = {resultType: string, result: RawSeries[]}

/** While a shard has no majority the mark must go by itself soon after it is back. */
const AGAIN_MS = 5000

/** A query that was sent before the graph's code had loaded. */
interface Begun {
  answer: Promise<Answer<Matrix>>
  control: AbortController
  hear?: (progress: Progress) => void
}

const begun = new Map<string, Begun>()

const fieldsOf = (query: string, grid: Grid) => ({query, ...grid, limit: 1000, keep: 'largest', columns: 'true', ...extraFilters.peek()})

export const gridShown = (): Grid => gridOf(range.value, innerWidth - 120)

/** Sends the queries while the graph's code is still loading; the first run of the same queries takes the answers. */
export function begin(queries: string[]): void {
  for (const query of queries) {
    const fields = fieldsOf(query, gridShown())
    const control = new AbortController()
    const answer = read<Matrix>('api/v1/query_range', fields, {signal: control.signal, progress: progress => one.hear?.(progress)})
    const one: Begun = {answer, control}
    answer.catch(() => {})
    begun.set(JSON.stringify(fields), one)
  }
}

function answerTo(query: string, grid: Grid, signal: AbortSignal, hear: (progress: Progress) => void): Promise<Answer<Matrix>> {
  const fields = fieldsOf(query, grid)
  const key = JSON.stringify(fields)
  const one = begun.get(key)
  begun.delete(key)
  if (!one) return read<Matrix>('api/v1/query_range', fields, {signal, progress: hear})
  one.hear = hear
  signal.addEventListener('abort', () => one.control.abort(), {once: true})
  return one.answer
}

/** A new `askedMs` runs the same queries again. */
export function useRun(queries: string[], grid: Grid | null, askedMs: number, again: () => void): Run {
  const [state, setState] = useState<Omit<Run, 'stop'>>({data: null, warnings: [], infos: [], refusal: null, running: null, tookMs: null})
  const control = useRef<AbortController | null>(null)
  const filters = JSON.stringify(extraFilters.value)
  useLayoutEffect(() => {
    if (!queries.length || !grid) return
    const here = control.current = new AbortController()
    const start = performance.now()
    setState(state => ({...state, running: {sinceMs: Date.now(), progress: null}}))
    const {signal} = here
    const one = (query: string) => answerTo(query, grid, signal, progress => setState(state => ({...state, running: state.running && {...state.running, progress}})))
    let timer = 0
    Promise.all(queries.map(one)).then(answers => {
      const worst = answers.find(answer => answer.freshness?.consistency === 'eventual') ?? answers[0]
      const data = {answers: answers.map(answer => answer.data.result.map(raw => onGrid(raw, grid))), grid, freshness: worst.freshness, atMs: Date.now()}
      const all = (pick: 'warnings' | 'infos') => [...new Set(answers.flatMap(answer => answer[pick]))]
      setState({data, warnings: all('warnings'), infos: all('infos'), refusal: null, running: null, tookMs: performance.now() - start})
      if (worst.freshness?.consistency === 'eventual') timer = window.setTimeout(again, AGAIN_MS)
    }, error => {
      if (signal.aborted) return
      here.abort()
      const refusal = error instanceof Refusal ? error : new Refusal(0, 'fault', String(error))
      setState(state => ({...state, refusal, running: null}))
      if (refusal.kind === 'silent' || refusal.kind === 'starting' || refusal.kind === 'unavailable') timer = window.setTimeout(again, AGAIN_MS)
    })
    return () => { here.abort(); clearTimeout(timer) }
  }, [queries.join('\0'), grid?.start, grid?.end, grid?.step, filters, askedMs])
  const stop = () => {
    control.current?.abort()
    setState(state => ({...state, running: null}))
  }
  return {...state, stop}
}
