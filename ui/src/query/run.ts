// Runs the queries of a panel: keeps the old answer until the new one is there, tells of long ones, and stops them when
// nobody waits any more.
import {useLayoutEffect, useRef, useState} from 'preact/hooks'

import {type Progress, Refusal, read} from '../ask.ts'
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

const begun = (): Running => ({sinceMs: Date.now(), progress: null})

export const gridShown = (): Grid => gridOf(range.value, innerWidth - 120)

/** A new `askedMs` runs the same queries again. */
export function useRun(queries: string[], grid: Grid | null, askedMs: number, again: () => void): Run {
  const [state, setState] = useState<Omit<Run, 'stop'>>({data: null, warnings: [], infos: [], refusal: null, running: queries.length && grid ? begun() : null, tookMs: null})
  const control = useRef<AbortController | null>(null)
  const filters = JSON.stringify(extraFilters.value)
  useLayoutEffect(() => {
    if (!queries.length || !grid) return
    const isFirst = !control.current && state.running !== null
    const here = control.current = new AbortController()
    const start = performance.now()
    if (!isFirst) setState(state => ({...state, running: begun()}))
    const {signal} = here
    const progress = (progress: Progress) => setState(state => ({...state, running: state.running && {...state.running, progress}}))
    const one = (query: string) => read<Matrix>('api/v1/query_range', {query, ...grid, limit: 1000, keep: 'largest', columns: 'true', ...extraFilters.peek()}, {signal, progress})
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
