// One job as a page shows it: what to draw, and for which range.
import {computed} from '@preact/signals'
import {useEffect, useState} from 'preact/hooks'

import {params} from '../address.ts'
import {filters} from '../parts/filters.ts'
import {now, range, rangeField} from '../parts/settings.ts'
import type {Range} from '../parts/time.ts'
import {forget} from '../query/client.ts'
import {type Job, jobOf} from './jobs.ts'

/** A job that is younger is looked at again with every refresh: it may not have shown all its metrics, nor which of them move. */
const YOUNG_MS = 2 * 60e3
const RANGE_MS_MIN = 60e3

export const jobTitle = (name: string) => name || 'Without a job'
export const isYoung = (job: Job | null) => !!job?.beginMs && range.peek().isLive && Date.now() - job.beginMs < YOUNG_MS

/** Loads again when the range or the filters change. After a failure the last answer stays, and the next refresh tries again. */
export function useLoaded<T>(load: (signal: AbortSignal) => Promise<T>, isWanted: boolean, isOutdated: (loaded: T) => boolean, key = ''): {loaded: T | null, fault: string} {
  const [state, setState] = useState<{loaded: T | null, fault: string}>({loaded: null, fault: ''})
  const [round, setRound] = useState(0)
  const [isBusy, setBusy] = useState(true)
  useEffect(() => { if (!isBusy && (state.fault || state.loaded !== null && isOutdated(state.loaded))) setRound(round + 1) }, [now.value])
  useEffect(() => {
    if (!isWanted) return
    const control = new AbortController()
    setBusy(true)
    load(control.signal).then(loaded => () => ({loaded, fault: ''}), error => (old: typeof state) => ({...old, fault: String(error.message)})).then(next => {
      if (control.signal.aborted) return
      setState(next)
      setBusy(false)
    })
    return () => control.abort()
  }, [key, isWanted, round, rangeField.value, filters.value.join()])
  return state
}

export function useJob(name: string, extent: 'first' | 'all', isWanted: boolean, key = '') {
  const isOutdated = (job: Job) => {
    if (isYoung(job)) forget()
    return isYoung(job)
  }
  const {loaded: job, fault} = useLoaded(signal => jobOf(name, extent, range.peek(), signal), isWanted, isOutdated, `${name} ${key}`)
  return {job, fault, shown: rangeOf(job)}
}

const isRangeChosen = computed(() => params.value.has('t'))

/** Until somebody chooses a range, charts begin with the job's first sample, so that its first minutes fill them. */
function rangeOf(job: Job | null): Range {
  const whole = range.value
  if (!job?.beginMs || isRangeChosen.value) return whole
  return {...whole, startMs: Math.max(whole.startMs, Math.min(job.beginMs, whole.endMs - RANGE_MS_MIN))}
}
