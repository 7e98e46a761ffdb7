// What a panel of Grafana asks: its own range and step, and what of it cannot be followed.
import {dateMath, dateTime, fieldMatchers, fieldReducers, rangeUtil} from '@grafana/data'

import {type Variable, filled, secondsOf} from '../board/fill.ts'
import {foreignSource} from '../board/model.ts'
import type {Range} from '../parts/time.ts'
import {type Setting, isKnownTransformation, zoneOf} from './library.ts'
import type {Current} from './migrate.ts'

/** Grafana's default for the time between two samples. */
const STEP_MIN = 15
const POINTS_MAX = 11_000

/** The panel's range and its name; throws when it cannot be read. "Relative time" counts only while the page's range ends now. */
export function rangeOf({timeFrom, timeShift}: Current, range: Range, setting: Setting): {range: Range, name: string} {
  const [from, shift] = [range.isLive && timeFrom || '', timeShift || ''].map(text => filled(text, setting.variables).trim())
  const moved = (ms: number, math: string, isEnd: boolean) => {
    const time = dateTime(ms)
    const result = dateMath.parseDateMath(math, zoneOf(setting) === 'utc' ? time.utc() : time, isEnd)?.valueOf()
    if (result === undefined || Number.isNaN(result)) throw new Error(`Its own time range “${[from, shift].join(' ').trim()}” cannot be read.`)
    return result
  }
  let {startMs, endMs} = range
  const own = from ? rangeUtil.describeTextRange(from) : null
  if (own) [startMs, endMs] = [moved(endMs, own.from.replace(/^now/, ''), false), moved(endMs, own.to.replace(/^now/, ''), true)]
  if (shift) [startMs, endMs] = [moved(startMs, `-${shift}`, false), moved(endMs, `-${shift}`, true)]
  return {range: {...range, startMs, endMs}, name: [own?.display, shift && `${shift} earlier`].filter(part => part).join(', ')}
}

/** In seconds. Sums, means and all that uses `$__interval` depend on it. `width` is in pixels. */
export function stepOf({maxDataPoints, interval, targets}: Current, range: Range, variables: Variable[], width: number): number {
  const points = Math.min(POINTS_MAX / 2, Number(maxDataPoints) || width)
  const least = secondsOf(interval ?? '', variables) || (targets?.every(target => secondsOf(target.interval ?? '', variables)) ? 1 : STEP_MIN)
  return Math.ceil(Math.max(least, rangeUtil.roundInterval((range.endMs - range.startMs) / points) / 1000))
}

/** Why any number of the panel could be wrong; it is then not drawn. */
export function obstacleOf({transformations, fieldConfig, options}: Current): string | null {
  const transformation = transformations.find(({id}) => !isKnownTransformation(id))
  if (transformation) return `Not drawn: the transformation “${transformation.id}” is not known here.`
  const matcher = fieldConfig.overrides.find(({matcher}) => !fieldMatchers.getIfExists(matcher.id))?.matcher
  if (matcher) return `Not drawn: overrides of the kind “${matcher.id}” are not known here.`
  const calculation = (options.reduceOptions?.calcs as string[] | undefined)?.find(name => !fieldReducers.getIfExists(name))
  return calculation ? `Not drawn: the calculation “${calculation}” is not known here.` : null
}

/** What is missing from a panel that is drawn. */
export function omissionsOf({targets = [], timeCompare}: Current & {timeCompare?: string}): string[] {
  const left = targets.filter(target => !target.hide && foreignSource(target)).map(target => {
    const source = foreignSource(target)
    return `Query ${target.refId} is left out: it is ${source === '__expr__' ? 'an expression that Grafana’s server computes' : `for the data source “${source}”`}.`
  })
  return timeCompare ? [...left, `The comparison with ${timeCompare} earlier is left out.`] : left
}
