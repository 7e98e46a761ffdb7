// Who loses samples: the cluster's record of what it has not stored.
import {useEffect, useState} from 'preact/hooks'

import {ask} from '../ask.ts'
import {Status} from '../parts/pieces.tsx'
import {agoText} from '../parts/time.ts'
import {valueText} from '../parts/unit.ts'

const POLL_MS = 60_000
const SHOWN_MAX = 10

export interface Refusal {
  protocol: string
  sender: string
  cause: string
  samples: number
  /** Requests or scrapes that were refused whole. */
  requests: number
  firstSeen: string
  ongoing: boolean
  example: string
  advice: string
}

/** Refusals of the last five minutes, the sender with the most lost samples first. */
export function useRefusals(): Refusal[] {
  const [refusals, setRefusals] = useState<Refusal[]>([])
  useEffect(() => {
    const look = () => {
      if (!document.hidden) ask<{refusals: Refusal[]}>('api/v1/status/refused_samples').then(answer => setRefusals(answer.data.refusals.filter(one => one.ongoing)), () => {})
    }
    look()
    const timer = setInterval(look, POLL_MS)
    return () => clearInterval(timer)
  }, [])
  return refusals
}

export function Refused({refusals}: {refusals: Refusal[]}) {
  if (!refusals.length) return null
  return <section class="panel"><h2>Refused</h2><ul>{refusals.slice(0, SHOWN_MAX).map(one => <li key={one.protocol + one.sender + one.cause}>
    <Status state="warning">{one.cause.replaceAll('_', ' ')}</Status> <span class="mono">{one.sender}</span> by {one.protocol.replaceAll('_', ' ')}: {lost(one) || 'no sample'},
    first {agoText(Date.parse(one.firstSeen))}. {one.advice}
    <div class="faint mono">{one.example}</div></li>)}</ul>
    {refusals.length > SHOWN_MAX && <p class="faint">And {refusals.length - SHOWN_MAX} more: <span class="mono">tern admin status --json</span></p>}
  </section>
}

function lost({cause, samples, requests}: Refusal): string {
  const counted = (count: number, unit: string) => count > 0 ? [`${valueText(count)} ${unit}${count > 1 ? 's' : ''}`] : []
  return [...counted(samples, cause === 'invalid_exemplar' ? 'exemplar' : 'sample'), ...counted(requests, 'whole request')].join(' and ')
}
