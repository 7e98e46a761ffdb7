// What is scraped, in Prometheus' format.
import {useEffect, useState} from 'preact/hooks'

import {ask} from '../ask.ts'
import type {Labels} from '../parts/labels.ts'

export interface Target {
  labels: Labels
  discoveredLabels: Labels
  scrapePool: string
  scrapeUrl: string
  lastError: string
  lastScrape: string
  lastScrapeDuration: number
  health: 'up' | 'down' | 'unknown'
  scrapeInterval: string
  /** The node that scrapes it. */
  scraper: number | null
}

export function useTargets(pollMs = 15_000): Target[] | null {
  const [targets, setTargets] = useState<Target[] | null>(null)
  useEffect(() => {
    const look = () => {
      if (!document.hidden) ask<{activeTargets: Target[]}>('api/v1/targets', {state: 'active'}).then(answer => setTargets(answer.data.activeTargets), () => {})
    }
    look()
    const timer = setInterval(look, pollMs)
    document.addEventListener('visibilitychange', look)
    return () => { clearInterval(timer); document.removeEventListener('visibilitychange', look) }
  }, [])
  return targets
}

/** `5 of 7 targets answer.` Targets that were not scraped yet are counted apart. */
export function answering(targets: Target[]): string {
  const [up, waiting] = (['up', 'unknown'] as const).map(health => targets.filter(target => target.health === health).length)
  return `${up} of ${targets.length} targets answer${waiting ? `, ${waiting} were not asked yet` : ''}.`
}

export interface Dropped {discoveredLabels: Labels, scrapePool: string}

/** What discovery found and relabelling dropped. */
export async function dropped(): Promise<Dropped[]> {
  return (await ask<{droppedTargets: Dropped[]}>('api/v1/targets', {state: 'dropped'})).data.droppedTargets
}

export interface Step {
  rule: Record<string, string | number | string[]>
  output: Labels
  keep: boolean
}

export async function relabelSteps(scrapePool: string, labels: Labels): Promise<Step[]> {
  return (await ask<{steps: Step[]}>('api/v1/targets/relabel_steps', {scrapePool, labels: JSON.stringify(labels)})).data.steps
}

/** A scrape's error in plain words. */
export function reason(error: string): string {
  if (/connection refused/i.test(error)) return 'nothing listens at this address'
  if (/deadline exceeded|timed? ?out/i.test(error)) return 'no answer in time'
  if (/no such host|failed to lookup|Name or service not known/i.test(error)) return 'the name is unknown'
  if (/certificate/i.test(error)) return 'its certificate is not accepted'
  const status = /status (\d+.*)$/.exec(error)?.[1]
  return status ? `answered ${status}` : error
}
