// Preferences, kept in this browser. The zone and the range are in the address, because they change what is shown.
import {computed, effect, signal} from '@preact/signals'

import {params, path} from '../address.ts'
import {RANGE_DEFAULT, parseRange} from './time.ts'

export type Theme = 'system' | 'light' | 'dark'

function kept<T extends string>(name: string, fallback: T) {
  let stored = (localStorage.getItem(`tern.${name}`) ?? fallback) as T
  const setting = signal(stored)
  effect(() => { if (setting.value !== stored) localStorage.setItem(`tern.${name}`, stored = setting.value) })
  return setting
}

export const theme = kept<Theme>('theme', 'system')
export const density = kept<'dense' | 'loose'>('density', 'dense')
/** Where an exemplar's trace is shown: `https://traces/{id}`. */
export const traceAddress = kept<string>('trace', '')

const preference = matchMedia('(prefers-color-scheme: dark)')
const prefersDark = signal(preference.matches)
preference.addEventListener('change', () => { prefersDark.value = preference.matches })

export const isDark = computed(() => theme.value === 'system' ? prefersDark.value : theme.value === 'dark')

effect(() => {
  document.documentElement.style.colorScheme = theme.value === 'system' ? 'light dark' : theme.value
  document.documentElement.dataset.density = density.value
})

export const isUtc = computed(() => params.value.has('utc'))

/** The range that the open dashboard was saved with. */
export const ownRange = signal<string | null>(null)
export const defaultRange = computed(() => ownRange.value ?? RANGE_DEFAULT)
/** As it stands in the address. */
export const rangeField = computed(() => params.value.get('t') ?? defaultRange.value)
/** The end of live ranges; moves with every refresh. */
export const now = signal(Date.now())
const view = computed(() => JSON.stringify([path.value, params.value.get('show'), params.value.getAll('q')]))
// Another page, view or query begins with the present.
view.subscribe(() => { now.value = Date.now() })
export const range = computed(() => parseRange(rangeField.value, now.value, isUtc.value)
  ?? parseRange(RANGE_DEFAULT, now.value, isUtc.value)!)
