// The answer at one time, as a table that can be sorted.
import {useEffect, useState} from 'preact/hooks'

import {change} from '../address.ts'
import {type Answer, read} from '../ask.ts'
import {csvOfTable, save} from '../graph/export.ts'
import {Button, Label, Notice} from '../parts/pieces.tsx'
import {extraFilters} from '../parts/filters.ts'
import type {Labels} from '../parts/labels.ts'
import {isUtc} from '../parts/settings.ts'
import {fixedRange, timeText} from '../parts/time.ts'
import {Nothing} from './nothing.tsx'

type Sample = {metric: Labels, value?: [number, string], histogram?: [number, {count: string, sum: string}]}
type Vector = {resultType: string, result: Sample[] | [number, string]}

const ROWS_MAX = 1000
/** How far back a sample is looked for. */
const LOOKBACK_MS = 300e3

export function Table({query, timeMs}: {query: string, timeMs: number}) {
  const [answer, setAnswer] = useState<Answer<Vector> | null>(null)
  const [fault, setFault] = useState('')
  const [order, setOrder] = useState<{column: string, isRising: boolean}>({column: 'value', isRising: false})
  const filters = JSON.stringify(extraFilters.value)
  useEffect(() => {
    const control = new AbortController()
    read<Vector>('api/v1/query', {query, time: timeMs / 1000, ...extraFilters.value}, {signal: control.signal}).then(answer => { setAnswer(answer); setFault('') },
      error => { if (!control.signal.aborted) setFault(String(error.message)) })
    return () => control.abort()
  }, [query, timeMs, filters])
  if (fault) return <Notice state="critical">{fault}</Notice>
  if (!answer) return <section class="panel"><p class="worth">…</p></section>
  const {resultType, result} = answer.data
  if (!result.length) {
    return <section class="panel" aria-label={`Table of ${query}`}><p class="worth">0 series at {timeText(timeMs, isUtc.value)}</p>
      <Nothing query={query} range={{startMs: timeMs - LOOKBACK_MS, endMs: timeMs, isLive: false}} onGo={toMs => change({t: fixedRange(toMs - 3600e3, toMs + 1000)})} /></section>
  }
  const samples = resultType === 'vector' ? result as Sample[] : [{metric: {}, value: result as [number, string]}]
  const names = [...new Set(samples.flatMap(sample => Object.keys(sample.metric)))].sort()
  const sorted = samples.toSorted((one, other) => compare(one, other, order.column) * (order.isRising ? 1 : -1))
  const head = (column: string, isNumber = false) => <th scope="col" class={isNumber ? 'number' : ''}
    aria-sort={order.column === column ? (order.isRising ? 'ascending' : 'descending') : undefined}>
    <button type="button" class="plain" onClick={() => setOrder({column, isRising: order.column === column ? !order.isRising : !isNumber})}>
      {column === '__name__' ? 'metric' : column}{order.column === column && (order.isRising ? ' ↑' : ' ↓')}</button></th>
  return <section class="panel" aria-label={`Table of ${query}`}>
    <div class="above"><p class="worth">{samples.length} series at {timeText(timeMs, isUtc.value)}</p>
      <Button class="plain" onClick={() => save('table.csv', new Blob([csvOfTable(samples.filter(sample => sample.value) as {metric: Labels, value: [number, string]}[])], {type: 'text/csv'}))}>CSV</Button></div>
    <div class="scroll" tabIndex={0} role="region" aria-label="Rows"><table class="answer">
      <thead><tr>{names.map(name => head(name))}{head('value', true)}</tr></thead>
      <tbody>{sorted.slice(0, ROWS_MAX).map(sample => <tr key={JSON.stringify(sample.metric)}>
        {names.map(name => <td key={name} class="mono">{name === '__name__' ? sample.metric[name] : name in sample.metric && <Label name={name} value={sample.metric[name]} isShort />}</td>)}
        <td class="number">{sample.value?.[1] ?? `${sample.histogram?.[1].count} observations, sum ${sample.histogram?.[1].sum}`}</td>
      </tr>)}</tbody>
    </table></div>
    {samples.length > ROWS_MAX && <p class="faint">The first {ROWS_MAX} rows. CSV has all.</p>}
  </section>
}

function compare(one: Sample, other: Sample, column: string): number {
  if (column !== 'value') return (one.metric[column] ?? '').localeCompare(other.metric[column] ?? '', 'en', {numeric: true})
  return Number(one.value?.[1] ?? one.histogram?.[1].count) - Number(other.value?.[1] ?? other.histogram?.[1].count)
}
