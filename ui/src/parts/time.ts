// Times as people write them, and as the page writes them: 24 hours, the date only when it is not today.

export interface Range {
  startMs: number
  endMs: number
  /** Whether it ends now, and moves with the clock. */
  isLive: boolean
}

const UNITS_MS: Record<string, number> = {
  ms: 1, s: 1e3, m: 60e3, h: 3600e3, d: 86400e3, w: 7 * 86400e3, y: 365 * 86400e3,
}

/** `1h30m` in milliseconds, or null. */
export function durationMs(text: string): number | null {
  if (!/^(\d+(\.\d+)?(ms|[smhdwy]))+$/.test(text)) return null
  return [...text.matchAll(/(\d+(?:\.\d+)?)(ms|[smhdwy])/g)].reduce((sum, [, count, unit]) => sum + Number(count) * UNITS_MS[unit], 0)
}

/** `5400000` as `1h30m`. */
export function durationText(ms: number): string {
  // From ten seconds on, milliseconds are rounded away.
  let rest = ms < 10_000 ? Math.round(ms) : Math.round(ms / 1000) * 1000
  const parts = []
  for (const unit of ['d', 'h', 'm', 's', 'ms']) {
    const count = Math.floor(rest / UNITS_MS[unit])
    rest -= count * UNITS_MS[unit]
    if (count) parts.push(`${count}${unit}`)
  }
  return parts.slice(0, 2).join('') || '0s'
}

/** Parts of a time on the clock of the chosen zone. */
function clock(ms: number, isUtc: boolean) {
  const date = new Date(isUtc ? ms : ms - new Date(ms).getTimezoneOffset() * 60e3)
  const text = date.toISOString()
  return {date: text.slice(0, 10), time: text.slice(11, 19), ms: text.slice(20, 23)}
}

function fromClock(date: string, time: string, isUtc: boolean): number {
  return Date.parse(`${date}T${time.length === 5 ? `${time}:00` : time}${isUtc ? 'Z' : ''}`)
}

/** `14:02:11`, with the date when it is not today. */
export function timeText(ms: number, isUtc: boolean, nowMs = Date.now()): string {
  const at = clock(ms, isUtc)
  return at.date === clock(nowMs, isUtc).date ? at.time : `${at.date} ${at.time}`
}

export function dateTimeText(ms: number, isUtc: boolean): string {
  const at = clock(ms, isUtc)
  return `${at.date} ${at.time}`
}

/** `48 s ago`. */
export function agoText(ms: number, nowMs = Date.now()): string {
  const seconds = Math.max(0, Math.round((nowMs - ms) / 1000))
  if (seconds < 90) return `${seconds} s ago`
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min ago`
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h ago`
  return `${Math.round(seconds / 86400)} days ago`
}

export const RANGE_DEFAULT = '-1h'

/**
 * What stands in the address or was typed: `-2h`, `13:10..13:40`, `2026-12-16 23:50..00:10`, seconds `1795442400..1795446000`,
 * `today`, `yesterday`. Null when it is none of them.
 */
export function parseRange(text: string, nowMs: number, isUtc: boolean): Range | null {
  const trimmed = text.trim().toLowerCase()
  const length = durationMs(trimmed.replace(/^-/, ''))
  if (length) return {startMs: nowMs - length, endMs: nowMs, isLive: true}
  const today = clock(nowMs, isUtc).date
  if (trimmed === 'today') return {startMs: fromClock(today, '00:00', isUtc), endMs: nowMs, isLive: true}
  if (trimmed === 'yesterday') {
    const endMs = fromClock(today, '00:00', isUtc)
    return {startMs: fromClock(clock(endMs - 3600e3, isUtc).date, '00:00', isUtc), endMs, isLive: false}
  }
  const ends = trimmed.split('..')
  if (ends.length !== 2) return null
  const startMs = parseTime(ends[0], today, nowMs, isUtc)
  if (startMs === null) return null
  let endMs = parseTime(ends[1], clock(startMs, isUtc).date, nowMs, isUtc)
  if (endMs === null) return null
  if (endMs <= startMs && /^\d\d?:/.test(ends[1].trim())) endMs += UNITS_MS.d
  return endMs > startMs ? {startMs, endMs, isLive: ends[1].trim() === 'now'} : null
}

function parseTime(text: string, date: string, nowMs: number, isUtc: boolean): number | null {
  const trimmed = text.trim()
  if (trimmed === 'now') return nowMs
  if (/^\d{9,}(\.\d+)?$/.test(trimmed)) return Number(trimmed) * 1000
  const match = /^(?:(\d{4}-\d\d-\d\d)[t ]?)?(?:(\d\d?):(\d\d)(:\d\d)?)?$/.exec(trimmed)
  if (!match || !trimmed) return null
  const [, day = date, hour = '00', minute = '00', second = ':00'] = match
  const ms = fromClock(day, `${hour.padStart(2, '0')}:${minute}${second}`, isUtc)
  return Number.isNaN(ms) ? null : ms
}

/** How the address names a range that does not move. */
export function fixedRange(startMs: number, endMs: number): string {
  return `${Math.round(startMs / 1000)}..${Math.round(endMs / 1000)}`
}

/** How people read a range. */
export function rangeText(text: string, nowMs: number, isUtc: boolean): string {
  const range = parseRange(text, nowMs, isUtc)
  if (!range || range.isLive && !text.includes('..')) return text
  const [start, end] = [clock(range.startMs, isUtc), clock(range.endMs, isUtc)]
  const short = (time: string) => time.endsWith(':00') ? time.slice(0, 5) : time
  const day = start.date === clock(nowMs, isUtc).date ? '' : `${start.date} `
  return `${day}${short(start.time)}..${end.date === start.date ? '' : `${end.date} `}${short(end.time)}`
}

const STEPS_S = [1, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200, 86400]

/** One point per 1.5 px, at most 1000; start and end on multiples of the step, so that refreshing does not make lines tremble. */
export function grid(range: Range, width: number, leastStepS = 15): {start: number, end: number, step: number} {
  const points = Math.max(50, Math.min(1000, Math.floor(width / 1.5)))
  const seconds = (range.endMs - range.startMs) / 1000
  const least = Math.min(leastStepS, Math.max(1, seconds / 120))
  const fits = (step: number) => step >= least && seconds / step <= points
  const step = STEPS_S.find(fits) ?? Math.ceil(seconds / points / 86400) * 86400
  const start = Math.floor(range.startMs / 1000 / step) * step
  return {start, end: Math.max(start, Math.floor(range.endMs / 1000 / step) * step), step}
}
