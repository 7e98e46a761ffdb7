// The panel below a graph that has a threshold: how often an alert with it would have fired, and the way to a rule.
import {useState} from 'preact/hooks'

import {change, params} from '../address.ts'
import {Fired} from '../alert/fired.tsx'
import {RuleForm} from '../alert/rule-form.tsx'
import {whyNoAdmin} from '../live.ts'
import {Button, Choice, Notice} from '../parts/pieces.tsx'
import {durationMs} from '../parts/time.ts'
import {threshold} from '../query/syntax.ts'

type Side = '>' | '<'

/** `>5` in the address. */
export function thresholdIn(text: string | null): {side: Side, value: number} | null {
  const match = /^([<>])(.+)$/.exec(text ?? '')
  const value = Number(match?.[2])
  return match && Number.isFinite(value) ? {side: match[1] as Side, value} : null
}

export function ThresholdPanel({query}: {query: string}) {
  const set = thresholdIn(params.value.get('th')) ?? {side: '>' as const, value: 0}
  const [held, setHeld] = useState('5m')
  const [isMaking, setMaking] = useState(false)
  const forMs = held.trim() ? durationMs(held.trim()) : 0
  const isCondition = threshold(query) !== null
  const put = (next: {side: Side, value: number}) => change({th: `${next.side}${next.value}`}, 'replace')
  // The query may end in a comment.
  const condition = isCondition ? query : `(${query}${query.includes('#') ? '\n' : ''}) ${set.side} ${set.value}`
  const isPlain = !isCondition && set.side === '>'
  return <section class="panel" aria-label="Would have fired">
    <header>
      <h2>Would have fired?</h2>
      {!isCondition && <Choice name="Side" value={set.side} onChange={side => put({...set, side})} options={[['>', 'above'], ['<', 'below']]} />}
      {!isCondition && <input class="short" type="number" step="any" aria-label="Threshold" title="Or pull it from the graph's left axis" value={set.value}
        onChange={event => { if (event.currentTarget.value) put({...set, value: Number(event.currentTarget.value)}) }} />}
      <label class="row">for <input class="short" value={held} aria-invalid={forMs === null} onInput={event => setHeld(event.currentTarget.value)} /></label>
      <Button off={whyNoAdmin.value} onClick={() => setMaking(true)}>Make it a rule</Button>
      <Button class="plain" aria-label="Close" onClick={() => change({th: null}, 'replace')}>✕</Button>
    </header>
    {forMs === null ? <Notice state="warning">Write a duration such as 5m.</Notice> : <Fired condition={{query: condition, forMs, keepMs: 0}} hasFilters />}
    {isMaking && <RuleForm rule={{expr: isPlain ? query : condition, threshold: isPlain ? set.value : undefined, for: held}} onClose={() => setMaking(false)} />}
  </section>
}
