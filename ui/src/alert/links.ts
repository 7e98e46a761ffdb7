// Notifications and people's templates link to places of Alertmanager's page: `#/alerts?filter={…}&receiver=…`, `#/silences/ID`,
// `#/silences/new?filter={…}`.
import {to} from '../address.ts'
import {quote, unquote} from '../parts/labels.ts'

/** The same place on this page; null when the fragment names none. */
export function placeOf(fragment: string): string | null {
  const [, place, rest, search] = /^#\/(alerts|silences|status)([^?]*)\??(.*)$/.exec(fragment) ?? []
  if (!place) return null
  const query = new URLSearchParams(search)
  const filter = (query.get('filter') ?? '').trim().replace(/^\{|\}$/g, '')
  if (rest === '/new') return to('alerts', {tab: 'silences', silence: filter})
  // Filters also go into queries, and PromQL refuses unknown escapes.
  const matchers = [...filter.matchAll(/([\w.]+(?:=~|!~|!=|=))("(?:[^"\\\p{Cc}]|\\\P{Cc})*")/gu)].map(([, start, value]) => start + quote(unquote(value)))
  if (place === 'silences') return to('alerts', {tab: place, f: matchers, id: rest!.split('/')[1] || null})
  return place === 'status' ? to('cluster') : to('alerts', {f: matchers, receiver: query.get('receiver') || null})
}
