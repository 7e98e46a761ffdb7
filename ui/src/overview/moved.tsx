// "What changed?" for the whole system: the series that moved most at a time, grouped by the labels that they share.
import {useLayoutEffect, useMemo, useRef, useState} from 'preact/hooks'

import {change, to} from '../address.ts'
import {type Answer, read} from '../ask.ts'
import {readBoard} from '../board/model.ts'
import {PanelView, zoom} from '../board/panel.tsx'
import {extraFilters, filters} from '../parts/filters.ts'
import {type Labels, matcher, selector, seriesName} from '../parts/labels.ts'
import {Button, LabelList, Notice} from '../parts/pieces.tsx'
import {isUtc} from '../parts/settings.ts'
import {type Range, durationText, fixedRange, parseRange, rangeText, timeText} from '../parts/time.ts'
import {type Measure, unitOfMetric, valueText} from '../parts/unit.ts'
import {dashboardOf} from '../programs/boards.ts'
import {chart} from '../programs/define.ts'
import {type Cluster, type Group, type Movements, clustered} from './clusters.ts'

/** Compared after a single time, and at least before any. */
const SIDE_MS = 10 * 60e3
const GROUPS_MAX = 200
const CLUSTERS_SHOWN = 4
const CHARTS_SHOWN = 4

/** From the start of `range` to `timeMs` is compared with the rest of it. */
interface Window {range: Range, timeMs: number}

/** `field` is a range as the range picker takes it, or one time. */
function windowOf(field: string): Window | null {
  const nowMs = Date.now()
  const since = parseRange(`${field}..now`, nowMs, isUtc.peek())
  const after = parseRange(field, nowMs, isUtc.peek()) ?? (since && {...since, endMs: since.startMs + SIDE_MS})
  if (!after || after.startMs >= nowMs) return null
  const endMs = Math.min(after.endMs, nowMs)
  return {timeMs: after.startMs, range: {startMs: after.startMs - Math.max(SIDE_MS, endMs - after.startMs), endMs, isLive: false}}
}

export function Moved({field}: {field: string}) {
  const box = useRef<HTMLElement>(null)
  const window = useMemo(() => windowOf(field), [field])
  const [state, setState] = useState<Answer<Movements> | string | null>(null)
  const [isWhole, setWhole] = useState(false)
  // A layout effect, so that the request does not wait for a frame.
  useLayoutEffect(() => {
    setState(window ? null : 'Write a time in the past, such as 13:10, -5m or 13:10..13:25.')
    if (!window) return
    const control = new AbortController()
    const fields = {start: window.range.startMs / 1000, time: window.timeMs / 1000, end: window.range.endMs / 1000, limit: GROUPS_MAX, ...extraFilters.peek()}
    read<Movements>('api/v1/series/moved', fields, {signal: control.signal}).then(setState, error => { if (!control.signal.aborted) setState(String(error.message)) })
    return () => control.abort()
  }, [window, filters.value.join()])
  useLayoutEffect(() => { box.current!.scrollIntoView({block: 'nearest'}) }, [])
  const answer = typeof state === 'object' ? state : null
  const clusters = useMemo(() => clustered(answer?.data.groups ?? []), [answer])
  const text = /^\d{9,}$/.test(field) ? timeText(Number(field) * 1000, isUtc.value) : rangeText(field, Date.now(), isUtc.value)
  return <section class="panel moved" ref={box} aria-label="What changed?" aria-busy={state === null}>
    <header>
      <h2>What changed?</h2>
      <label>At <input key={field} defaultValue={text} onChange={event => change({changed: event.currentTarget.value.trim() || null})} /></label>
      <Button class="plain" aria-label="Close" onClick={() => change({changed: null})}>✕</Button>
    </header>
    {state === null && <p class="faint">Comparing all series…</p>}
    {typeof state === 'string' && <Notice state="critical">{state}</Notice>}
    {answer?.freshness?.consistency === 'eventual' && <Notice state="warning">No majority: the newest samples may be missing, so series may seem to have ended.</Notice>}
    {answer && window && <>
      <p role="status">{summary(answer.data, window)}</p>
      {clusters.slice(0, isWhole ? undefined : CLUSTERS_SHOWN).map(cluster => <Shared key={JSON.stringify(cluster.labels)} cluster={cluster} window={window} />)}
      {!isWhole && clusters.length > CLUSTERS_SHOWN && <p><Button onClick={() => setWhole(true)}>Show {clusters.length - CLUSTERS_SHOWN} more</Button></p>}
    </>}
  </section>
}

function summary({compared, moved}: Movements, {range, timeMs}: Window): string {
  if (!compared) return 'No series has raw samples at this time.'
  const sides = `the ${durationText(range.endMs - timeMs)} after ${timeText(timeMs, isUtc.value)} with the ${durationText(timeMs - range.startMs)} before`
  return `${moved ? valueText(moved) : 'None'} of ${valueText(compared)} series moved, comparing ${sides}.`
}

/** Start times are shown as the time that has passed. */
function queryOf({metric, direction, strongest}: Group, labels: Labels): string {
  const selected = selector(metric, Object.entries(labels).map(pair => matcher(...pair)))
  return direction === 'restarted' ? `time() - ${selected}` : strongest.isRate ? `rate(${selected}[$__rate_interval])` : selected
}

function measureOf({metric, strongest: {isRate}}: Group): Measure {
  const unit = unitOfMetric(metric)
  return {unit: isRate && unit === 'time' ? '' : unit, isRate}
}

function changeText(group: Group): string {
  const {before = null, after = null} = group.strongest
  if (group.direction === 'restarted') return `restarted at ${timeText(after! * 1000, isUtc.value)}`
  if (group.direction === 'began' || group.direction === 'ended') return group.direction
  return `${group.direction} from ${valueText(before, measureOf(group), 3)} to ${valueText(after, measureOf(group), 3)}`
}

function Shared({cluster: {labels, groups}, window: {range, timeMs}}: {cluster: Cluster, window: Window}) {
  const panels = useMemo(() => {
    const charts = groups.slice(0, CHARTS_SHOWN).map(group => chart(group.metric, 'short', queryOf(group, group.strongest.labels)))
    // Without a unit of its own, a panel takes that of its query.
    return readBoard(dashboardOf('', [{title: '', charts}])).sections[0].panels.map(panel => ({...panel, field: {...panel.field, unit: ''}}))
  }, [groups])
  const marks = useMemo(() => [{time: timeMs / 1000, value: null, kind: 'event' as const, text: 'the marked time'}], [timeMs])
  const rows = (some: Group[]) => <ul>{some.map(group => <li key={group.metric + group.direction}>
    <a class="mono" href={to('explore', {q: queryOf(group, group.shared).replace('$__rate_interval', '2m'), t: fixedRange(range.startMs, range.endMs)})}>{group.metric}</a>{' '}
    <strong>{changeText(group)}</strong>{' '}
    <span class="faint"><span class="mono">{seriesName(group.strongest.labels, labels).replace('{}', '')}</span>{group.series > 1 && ` and ${valueText(group.series - 1)} more series`}</span>
  </li>)}</ul>
  return <div class="cause">
    <h3>{Object.keys(labels).length ? <LabelList labels={labels} /> : 'No common label'} <span class="faint plainly">{groups.length} metric{groups.length > 1 && 's'}</span></h3>
    {rows(groups.slice(0, CHARTS_SHOWN))}
    <div class="tiles">{panels.map((panel, at) => <PanelView key={`${at} ${panel.queries[0].expr}`} panel={panel} variables={[]} range={range} marks={marks} onZoom={zoom} isTile />)}</div>
    {groups.length > CHARTS_SHOWN && <details><summary>{groups.length - CHARTS_SHOWN} more</summary>{rows(groups.slice(CHARTS_SHOWN))}</details>}
  </div>
}
