// Notifications and people's templates link to places of Alertmanager's page: `#/alerts?filter={…}`, `#/silences/new?filter={…}`.
import {to} from '../address.ts'

/** The same place on this page; null when the fragment names none. */
export function placeOf(fragment: string): string | null {
  const [, place, rest, search] = /^#\/(alerts|silences|status)([^?]*)\??(.*)$/.exec(fragment) ?? []
  if (!place) return null
  const filter = (new URLSearchParams(search).get('filter') ?? '').trim().replace(/^\{|\}$/g, '')
  if (rest === '/new') return to('alerts', {tab: 'silences', silence: filter})
  const matchers = [...filter.matchAll(/[\w.]+(?:=~|!~|!=|=)"(?:[^"\\]|\\.)*"/g)].map(([matcher]) => matcher)
  return place === 'status' ? to('cluster') : to('alerts', {tab: place === 'silences' ? place : null, f: matchers})
}
