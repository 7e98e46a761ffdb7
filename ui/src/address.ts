// The address is the state: the page shown, the range, the filters and the queries are read from it, and every change
// writes it, so that Back undoes and a copied address shows the same.
import {computed, signal} from '@preact/signals'

/** The folder of the page, `…/ui/`. The server sets `<base>` from the depth of the path, so it works behind any proxy. */
export const home = new URL('./', document.baseURI)
/** Where the API's paths begin. */
export const server = new URL('../', home)

const address = signal(location.href)
addEventListener('popstate', () => { address.value = location.href })

const url = computed(() => new URL(address.value))

/** `explore`, `alerts/ID`; empty for the first page. */
export const path = computed(() => url.value.pathname.slice(home.pathname.length).replace(/\/$/, ''))
const parameters = computed(() => url.value.search)
export const params = computed(() => new URLSearchParams(parameters.value))

export type Changes = Record<string, string | string[] | null>

/** Parameters that are kept when going to another page. */
const KEPT = ['t', 'f', 'utc']
/** As text, so that links are not rendered again when another parameter changes. */
const kept = computed(() => String(new URLSearchParams(KEPT.flatMap(name => params.value.getAll(name).map(value => [name, value])))))

/** The address of a page, with the range and the filters of this one. */
export function to(page: string, changes: Changes = {}): string {
  const next = new URL(page, home)
  new URLSearchParams(kept.value).forEach((value, name) => next.searchParams.append(name, value))
  apply(next.searchParams, changes)
  return next.href
}

/** The address of this page with other parameters. */
export function withParams(changes: Changes): string {
  const next = new URL(address.value)
  apply(next.searchParams, changes)
  return next.href
}

function apply(search: URLSearchParams, changes: Changes): void {
  for (const [name, value] of Object.entries(changes)) {
    search.delete(name)
    for (const one of [value ?? []].flat()) search.append(name, one)
  }
}

/** `how: 'replace'` for what Back should not undo on its own. */
export function go(next: string, how: 'push' | 'replace' = 'push'): void {
  if (next === address.value) return
  history[how === 'push' ? 'pushState' : 'replaceState'](null, '', next)
  address.value = next
}

export function change(changes: Changes, how: 'push' | 'replace' = 'push'): void {
  go(withParams(changes), how)
}

/** Links within the page change the address without loading anything. */
addEventListener('click', event => {
  const link = (event.target as Element).closest?.('a')
  const isPlain = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey && !event.defaultPrevented
  if (!link || !isPlain || link.target || link.hasAttribute('download')) return
  if (!link.href.startsWith(home.href) || link.href.includes('#')) return
  event.preventDefault()
  go(link.href)
  scrollTo(0, 0)
})
