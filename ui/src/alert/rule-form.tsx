// The form for a rule: its query, its threshold and its receiver.
import {useEffect, useState} from 'preact/hooks'

import {ask} from '../ask.ts'
import {whyNoAdmin} from '../live.ts'
import {Button, Dialog, Notice} from '../parts/pieces.tsx'
import {durationMs} from '../parts/time.ts'
import {Fired} from './fired.tsx'
import {type NativeRule, saveRule} from './rules.ts'
import {matchersText, exactly, readMatchers} from './silences.ts'

export function RuleForm({rule, onClose}: {rule: Partial<NativeRule>, onClose: () => void}) {
  const [name, setName] = useState(rule.name ?? '')
  const [expr, setExpr] = useState(rule.expr ?? '')
  const [threshold, setThreshold] = useState(rule.threshold === undefined ? '' : String(rule.threshold))
  const [held, setHeld] = useState(rule.for ?? (rule.ruleId ? '' : '5m'))
  const [notify, setNotify] = useState(rule.notify ?? '')
  const [labels, setLabels] = useState(matchersText(exactly(rule.labels ?? {})))
  const [summary, setSummary] = useState(rule.annotations?.summary ?? '')
  const [receivers, setReceivers] = useState<string[]>([])
  const [fault, setFault] = useState('')
  useEffect(() => { ask<{name: string}[]>('api/v2/receivers').then(answer => setReceivers(answer.data.map(receiver => receiver.name)), () => {}) }, [])
  const matchers = labels.trim() ? readMatchers(labels) : []
  const forMs = held.trim() ? durationMs(held.trim()) : 0
  const submit = (event: Event) => {
    event.preventDefault()
    const {summary: _, ...others} = rule.annotations ?? {}
    saveRule({
      ruleId: rule.ruleId, name, expr, threshold: threshold.trim() ? Number(threshold) : undefined, for: held.trim() || undefined, notify: notify.trim() || undefined,
      labels: Object.fromEntries(matchers!.map(matcher => [matcher.name, matcher.value])), annotations: summary ? {...others, summary} : others,
    }).then(onClose, error => setFault(String(error.message)))
  }
  const isNumber = !threshold.trim() || Number.isFinite(Number(threshold))
  const off = whyNoAdmin.value ?? (!name.trim() ? 'needs a name' : !expr.trim() ? 'needs a query' : !isNumber ? 'the threshold is no number'
    : forMs === null ? 'write a duration such as 5m' : !matchers || matchers.some(matcher => matcher.isRegex || matcher.isEqual === false) ? 'write labels as name="value"' : null)
  const field = (title: string, value: string, set: (value: string) => void, more: object = {}) =>
    <label class="field">{title}<input value={value} onInput={event => set(event.currentTarget.value)} {...more} /></label>
  return <Dialog title={rule.ruleId ? 'Change a rule' : 'New rule'} onClose={onClose} wide>
    <form class="stack" onSubmit={submit}>
      {fault && <Notice state="critical">{fault}</Notice>}
      {field('Name', name, setName, {placeholder: 'What is wrong when it fires: High error rate'})}
      <label class="field">Query<textarea class="mono" rows={2} value={expr} onInput={event => setExpr(event.currentTarget.value)} /></label>
      <div class="columns few">
        {field('Fires above', threshold, setThreshold, {inputMode: 'decimal', placeholder: 'as the query compares'})}
        {field('Once that holds for', held, setHeld, {placeholder: '5m', 'aria-invalid': forMs === null})}
        {field('Tell', notify, setNotify, {list: 'receivers', placeholder: 'as the routes say', title: 'A receiver, a mail address or the address of a webhook'})}
      </div>
      <datalist id="receivers">{receivers.map(receiver => <option key={receiver} value={receiver} />)}</datalist>
      {field('Summary', summary, setSummary, {placeholder: '{{ $labels.instance }} answers {{ $value }} errors a second'})}
      <label class="field">Labels<textarea class="mono" rows={1} value={labels} placeholder={'severity="critical"'} onInput={event => setLabels(event.currentTarget.value)} /></label>
      {expr.trim() && isNumber && forMs !== null && <Fired condition={{query: threshold.trim() ? `(${expr}\n) > ${Number(threshold)}` : expr, forMs, keepMs: 0}} />}
      <Button type="submit" class="main" off={off}>Save</Button>
    </form>
  </Dialog>
}
