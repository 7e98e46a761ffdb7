// The answer at one time, as a table that can be sorted.
import {useEffect, useState} from 'preact/hooks'

import {change} from '../address.ts'
import {type Answer, read} from '../ask.ts'
import {csvOfTable, save} from '../graph/export.ts'
import type {RawSeries} from '../graph/matrix.ts'
import {Button, Label, Notice} from '../parts/pieces.tsx'
import {extraFilters} from '../parts/filters.ts'
import type {Labels} from '../parts/labels.ts'
import {isUtc} from '../parts/settings.ts'
import {fixedRange, timeText} from '../parts/time.ts'
import {Nothing} from './nothing.tsx'

type Sample = {metric: Labels, value?: [number, string], histogram?: [number, {count: string, sum: string}]}
type Vector = {resultType: string, result: Sample[] | RawSeries[] | [number, string]}

/** The column with the time of a sample of a range vector. */
const TIME = '__time__'
const HEADINGS: Labels = {__name__: 'metric', [TIME]: 'time'}

const ROWS_MAX = 1000
/** How far back a sample is looked for. */
const LOOKBACK_MS = 300e3

export function Table({query, timeMs}: {query: string, timeMs: number}) {
  const [answer, setAnswer] = useState<Answer<Vector> | null>(null)
  const [fault, setFault] = useState('')
  const [chosen, setOrder] = useState<{column: string, isRising: boolean} | null>(null)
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
  const isRange = resultType === 'matrix'
  const samples = isRange ? (result as RawSeries[]).flatMap(samplesOf) : resultType === 'vector' ? result as Sample[] : [{metric: {}, value: result as [number, string]}]
  // The samples of a range vector come by series and time.
  const order = chosen ?? {column: isRange ? '' : 'value', isRising: false}
  const names = [...new Set(samples.flatMap(sample => Object.keys(sample.metric)))].sort()
  const sorted = !order.column ? samples : samples.toSorted((one, other) => compare(one, other, order.column) * (order.isRising ? 1 : -1))
  const head = (column: string, isNumber = false) => <th scope="col" class={isNumber ? 'number' : ''}
    aria-sort={order.column === column ? (order.isRising ? 'ascending' : 'descending') : undefined}>
    <button type="button" class="plain" onClick={() => setOrder({column, isRising: order.column === column ? !order.isRising : !isNumber})}>
      {Object.hasOwn(HEADINGS, column) ? HEADINGS[column] : column}{order.column === column && (order.isRising ? ' ↑' : ' ↓')}</button></th>
  return <section class="panel" aria-label={`Table of ${query}`}>
    <div class="above"><p class="worth">{isRange ? `${result.length} series, ${samples.length} samples up to` : `${samples.length} series at`} {timeText(timeMs, isUtc.value)}</p>
      <Button class="plain" onClick={() => save('table.csv', new Blob([csvOfTable(samples.filter(sample => sample.value) as {metric: Labels, value: [number, string]}[])], {type: 'text/csv'}))}>CSV</Button></div>
    <div class="scroll" tabIndex={0} role="region" aria-label="Rows"><table class="answer">
      <thead><tr>{names.map(name => head(name))}{head('value', true)}</tr></thead>
      <tbody>{sorted.slice(0, ROWS_MAX).map(sample => <tr key={JSON.stringify(sample.metric)}>
        {names.map(name => <td key={name} class="mono">{Object.hasOwn(HEADINGS, name) ? sample.metric[name] : name in sample.metric && <Label name={name} value={sample.metric[name]} isShort />}</td>)}
        <td class="number">{sample.value?.[1] ?? `${sample.histogram?.[1].count} observations, sum ${sample.histogram?.[1].sum}`}</td>
      </tr>)}</tbody>
    </table></div>
    {samples.length > ROWS_MAX && <p class="faint">The first {ROWS_MAX} rows. CSV has all.</p>}
  </section>
}

function samplesOf({metric, values = [], histograms = []}: RawSeries): Sample[] {
  const at = (time: number) => ({...metric, [TIME]: new Date(Math.round(time * 1000)).toISOString()})
  return [...values.map(value => ({metric: at(value[0]), value})), ...histograms.map(histogram => ({metric: at(histogram[0]), histogram}))]
}

function compare(one: Sample, other: Sample, column: string): number {
  if (column !== 'value') return (one.metric[column] ?? '').localeCompare(other.metric[column] ?? '', 'en', {numeric: true})
  return Number(one.value?.[1] ?? one.histogram?.[1].count) - Number(other.value?.[1] ?? other.histogram?.[1].count)
}
