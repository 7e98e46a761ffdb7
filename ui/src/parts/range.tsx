// The range: moved and stretched, in the zone that the address names.
import {useEffect, useRef, useState} from 'preact/hooks'

import {change} from '../address.ts'
import {later} from './later.tsx'
import {Button} from './pieces.tsx'
import {defaultRange, isUtc, now, range, rangeField} from './settings.ts'
import {fixedRange, rangeText} from './time.ts'

const RangePopup = later(() => import('./range-popup.tsx').then(({RangePopup}) => RangePopup))

const UNITS: Record<string, string> = {m: 'minute', h: 'hour', d: 'day'}

export function setRange(text: string): void {
  now.value = Date.now()
  change({t: text === defaultRange.peek() ? null : text})
}

/** By a share of its length; never into the future. */
export function shift(share: number): void {
  const {startMs, endMs} = range.value
  const by = Math.min((endMs - startMs) * share, Date.now() - endMs)
  setRange(fixedRange(startMs + by, endMs + by))
}

export function stretch(factor: number): void {
  const {startMs, endMs} = range.value
  const [middle, half] = [(startMs + endMs) / 2, (endMs - startMs) / 2 * factor]
  const end = Math.min(Date.now(), middle + half)
  if (half >= 5000) setRange(fixedRange(end - 2 * half, end))
}

export function RangePicker() {
  const [isOpen, setOpen] = useState(false)
  const box = useRef<HTMLDivElement>(null)
  useEffect(() => {
    if (!isOpen) return
    const close = (event: Event) => {
      if (event instanceof KeyboardEvent ? event.key === 'Escape' : !box.current?.contains(event.target as Node)) setOpen(false)
    }
    addEventListener('pointerdown', close)
    addEventListener('keydown', close)
    return () => { removeEventListener('pointerdown', close); removeEventListener('keydown', close) }
  }, [isOpen])
  const shown = rangeText(rangeField.value, now.value, isUtc.value)
  const last = /^-(\d+)([mhd])$/.exec(rangeField.value)
  const name = last && `last ${last[1] === '1' ? UNITS[last[2]] : `${last[1]} ${UNITS[last[2]]}s`}`
  return <div class="range" ref={box}>
    <Button class="plain" aria-label="Earlier" title="Earlier ([)" onClick={() => shift(-0.5)}>◂</Button>
    <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}><span class="hidden">Range: </span>{name ?? shown}{isUtc.value && ' UTC'}</button>
    <Button class="plain" aria-label="Later" title="Later (])" off={range.value.isLive ? 'this is the newest' : null} onClick={() => shift(0.5)}>▸</Button>
    {isOpen && <RangePopup shown={shown} onClose={() => setOpen(false)} />}
  </div>
}
