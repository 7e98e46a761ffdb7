// Numbers with units and at most four digits. The unit follows from the metric's name and the functions around it.

export type Unit = '' | 's' | 'B' | '%' | 'time'

export interface Measure {
  unit: Unit
  /** Whether it is per second. */
  isRate: boolean
}

export const PLAIN: Measure = {unit: '', isRate: false}

const BY_SUFFIX: [RegExp, Unit][] = [
  [/_timestamp_seconds$|_time_seconds$/, 'time'],
  [/_seconds(_total|_sum)?$/, 's'],
  [/_bytes(_total|_sum)?$/, 'B'],
  [/[_:]ratio$/, '%'],
]

/** `_count` and `_bucket` have none: they count observations. */
export function unitOfMetric(name: string): Unit {
  return BY_SUFFIX.find(([pattern]) => pattern.test(name))?.[1] ?? ''
}

/** At most `most` significant digits, without trailing zeros. */
function digits(value: number, most: number): string {
  const size = Math.abs(value)
  if (size === 0) return '0'
  if (size < 1e-6 || size >= 1e15) return value.toExponential(2)
  const text = value.toFixed(Math.min(100, Math.max(0, most - 1 - Math.floor(Math.log10(size)))))
  return text.includes('.') ? text.replace(/\.?0+$/, '') : text
}

function scaled(value: number, base: number, prefixes: string[], most: number): string {
  let at = 0
  let size = value
  while (Math.abs(size) >= base * 0.99995 && at < prefixes.length - 1) {
    size /= base
    at++
  }
  return `${digits(size, most)}${prefixes[at]}`
}

function seconds(value: number, most: number): string {
  const size = Math.abs(value)
  if (size === 0) return '0 s'
  if (size < 1e-3) return `${digits(value * 1e6, most)} µs`
  if (size < 1) return `${digits(value * 1e3, most)} ms`
  if (size < 120) return `${digits(value, most)} s`
  if (size < 7200) return `${digits(value / 60, most)} min`
  if (size < 172800) return `${digits(value / 3600, most)} h`
  return `${digits(value / 86400, most)} d`
}

const DIGITS = 4

export function valueText(value: number | null, measure: Measure = PLAIN, most = DIGITS): string {
  if (value === null || Number.isNaN(value)) return '–'
  if (!Number.isFinite(value)) return value > 0 ? '+Inf' : '−Inf'
  const rate = measure.isRate ? '/s' : ''
  switch (measure.unit) {
    // Seconds a second have no unit: it is a share of time.
    case 's': return measure.isRate ? digits(value, most) : seconds(value, most)
    case 'B': return scaled(value, 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB', ' PiB'], most) + rate
    case '%': return `${digits(value * 100, most)} %`
    case 'time': return new Date(value * 1000).toISOString().slice(0, 19).replace('T', ' ')
    case '': return (!measure.isRate && Math.abs(value) < 10_000 && Number.isInteger(value)
      ? String(value) : scaled(value, 1000, ['', 'k', 'M', 'G', 'T', 'P'], most)) + rate
  }
}

/** An axis that spans little needs more digits, else neighbours would read the same. */
export function axisTexts(values: (number | null)[], measure: Measure): string[] {
  for (let most = DIGITS; ; most++) {
    const texts = values.map(value => value === null ? '' : valueText(value, measure, most))
    const shown = texts.filter(text => text)
    if (new Set(shown).size === shown.length || most === 15) return texts
  }
}
