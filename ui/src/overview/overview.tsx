// The graphs of the first page: for each job the few that matter.
import type {RefObject} from 'preact'
import {useEffect, useMemo, useRef, useState} from 'preact/hooks'

import {change, params, to} from '../address.ts'
import type {Target} from '../alert/targets.ts'
import {type Panel, readBoard} from '../board/model.ts'
import {type Newest, PanelView, useRefresh, useSeen, zoom} from '../board/panel.tsx'
import {later} from '../parts/later.tsx'
import {Button, Notice, Status} from '../parts/pieces.tsx'
import {isUtc, range, rangeField} from '../parts/settings.ts'
import {timeText} from '../parts/time.ts'
import {dashboardOf} from '../programs/boards.ts'
import {type High, checked, isAnyChecked} from './headline.tsx'
import {isYoung, jobTitle, useJob, useLoaded} from './job.ts'
import {jobNames} from './jobs.ts'

const Moved = later(() => import('./moved.tsx').then(({Moved}) => Moved))

const REFRESH_MS = 30_000
/** While a job has its first samples. */
const REFRESH_YOUNG_MS = 5_000
const JOBS_SHOWN = 20
/** The rest of the page waits until the first job's graphs are answered and a moment more, but no longer than `max`. */
const BELOW_WAIT_MS = {after: 500, max: 5_000}

/** Whether it is time to load what is below the first job. */
export function useIsLater(): boolean {
  const [isLater, setLater] = useState(false)
  useEffect(() => {
    const timer = setTimeout(() => setLater(true), isAnyChecked.value ? BELOW_WAIT_MS.after : BELOW_WAIT_MS.max)
    return () => clearTimeout(timer)
  }, [isAnyChecked.value])
  return isLater
}

export function Overview({targets}: {targets: Target[] | null}) {
  const [young, setYoung] = useState<string[]>([])
  const [shown, setShown] = useState(JOBS_SHOWN)
  // First, because it moves the range to now.
  useRefresh(young.length ? REFRESH_YOUNG_MS : REFRESH_MS)
  const scraped = useMemo(() => byJob(targets ?? []), [targets])
  const lacksJob = (names: string[]) => range.peek().isLive && (!names.length || [...scraped.keys()].some(job => !names.includes(job)))
  const {loaded: names, fault} = useLoaded(signal => jobNames(range.peek(), signal), true, names => young.length > 0 || lacksJob(names))
  const onAge = (name: string, isYoung: boolean) => setYoung(young => young.includes(name) === isYoung ? young : isYoung ? [...young, name] : young.filter(other => other !== name))
  return <>
    <Comparison />
    {fault && !names && <Notice state="warning">The graphs cannot be shown yet: {fault}</Notice>}
    {names?.length === 0 && <Notice>No series has samples in this range.</Notice>}
    {names?.slice(0, shown).map((name, at) => <JobCharts key={name} name={name} targets={scraped.get(name) ?? []} isFirst={at === 0} onAge={onAge} />)}
    {names && names.length > shown && <p><Button onClick={() => setShown(shown + JOBS_SHOWN)}>Show more of the {names.length} jobs</Button></p>}
  </>
}

/** This and its button read the address themselves, so that opening it does not render all tiles again. */
function Comparison() {
  const changed = params.value.get('changed')
  return changed ? <Moved field={changed} /> : null
}

function CompareButton() {
  // A range that ends in the past was zoomed into: the question is what changed at its start.
  return params.value.get('changed') ? null : <Button title="Which of all series moved? Drag over a graph first to choose the time."
    onClick={() => change({changed: range.value.isLive ? '-5m' : rangeField.value})}>What changed?</Button>
}

function byJob(targets: Target[]): Map<string, Target[]> {
  const jobs = new Map(targets.map((target): [string, Target[]] => [target.labels.job ?? '', []]))
  for (const target of targets) jobs.get(target.labels.job ?? '')!.push(target)
  return jobs
}

interface JobProps {
  name: string
  targets: Target[]
  /** The others load after it. */
  isFirst: boolean
  onAge: (name: string, isYoung: boolean) => void
}

const keyOf = (panel: Panel) => `${panel.title} ${panel.description} ${panel.queries[0].expr}`
const hasLevel = (panel: Panel) => (panel.field.thresholds?.steps?.length ?? 0) > 1

/** Tells the headline which of a job's graphs are too high. Returns the function by which each graph reports its newest value. */
function useChecked(job: string, panels: Panel[] | null, box: RefObject<HTMLElement | null>): (panel: Panel, newest: Newest | null | undefined) => void {
  // Not state: a report must not render all tiles again.
  const reported = useRef(new Map<string, Newest | null | undefined>()).current
  const publish = () => {
    const watched = panels?.filter(hasLevel) ?? []
    const high = watched.flatMap((panel): High[] => {
      const {title} = panel
      const newest = reported.get(keyOf(panel))
      const show = () => box.current?.querySelector(`.tile[data-tone][aria-label="${CSS.escape(title)}"]`)?.scrollIntoView({block: 'center'})
      return newest?.tone ? [{...newest, tone: newest.tone, job: jobTitle(job), title, show}] : []
    })
    checked.value = new Map(checked.peek()).set(job, {high, isComplete: !!panels && watched.every(panel => reported.get(keyOf(panel)) !== undefined)})
  }
  useEffect(publish, [panels])
  useEffect(() => () => { checked.value = new Map([...checked.peek()].filter(([name]) => name !== job)) }, [])
  return (panel, newest) => {
    reported.set(keyOf(panel), newest)
    publish()
  }
}

function JobCharts({name, targets, isFirst, onAge}: JobProps) {
  const box = useRef<HTMLElement>(null)
  const isSeen = useSeen(box)
  const [isWanted, setWanted] = useState(isFirst)
  const isLater = useIsLater()
  useEffect(() => { if (isLater) setWanted(true) }, [isLater])
  const down = targets.filter(target => target.health === 'down').length
  // A target that comes up may bring the job's first metrics.
  const isDead = down > 0 && down === targets.length
  const {job, fault, shown} = useJob(name, 'first', isWanted, String(isDead))
  const isNew = isSeen && isYoung(job)
  useEffect(() => { onAge(name, isNew); return () => onAge(name, false) }, [isNew])
  const panels = useMemo(() => job ? readBoard(dashboardOf(name, job.parts)).sections.flatMap(section => section.panels) : [], [job])
  const report = useChecked(name, job && panels, box)
  const facts = job && [
    job.programs.join(', '), job.instances > 1 && `${job.instances} instances`, panels.length > 0 && shown.startMs > range.value.startMs && `first sample at ${timeText(job.beginMs!, isUtc.value)}`,
  ].filter(fact => fact).join(' · ')
  return <section class={job || fault ? 'job' : 'job waiting'} ref={box} aria-label={`Job ${jobTitle(name)}`}>
    <header class="row">
      <h2>{jobTitle(name)}</h2><span class="faint">{facts}</span>
      {down > 0 && <a href={to('targets')}><Status state="critical">{down} of {targets.length} targets down</Status></a>}
      {panels.length > 0 && <a href={to('dashboards', {job: name})}>All graphs<span class="hidden"> of {jobTitle(name)}</span></a>}
      <span class="space" />{isFirst && <CompareButton />}
    </header>
    {fault && !job && <Notice state="warning">{fault}</Notice>}
    {job && !panels.length && <p class="faint">It has no metrics to draw in this range.</p>}
    <div class="tiles">{panels.map((panel, at) =>
      <PanelView key={keyOf(panel)} panel={panel} variables={[]} range={shown} spacing={job!.spacing} onZoom={zoom}
        isTile isReserve={at >= job!.parts[0].first} onNewest={hasLevel(panel) ? newest => report(panel, newest) : undefined} />)}</div>
  </section>
}
