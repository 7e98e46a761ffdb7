// What the alert manager remembers: when alerts fired, who was told, with what result, and when next.
import {ask} from '../ask.ts'
import type {Labels} from '../parts/labels.ts'
import {type Matcher, matcherText} from './silences.ts'

export interface Notification {
  at: string
  status: 'firing' | 'resolved'
  /** The matchers on the way through the routing tree, and the labels of the group. */
  route: string
  receiver: string
  integration: string
  reason: string
  result: 'delivered' | 'failed' | 'refused'
  error: string
  attempts: number
  nextAt: string | null
}

export interface Episode {
  fingerprint: string
  labels: Labels
  startsAt: string
  endsAt: string | null
  notifications: Notification[]
}

/** Newest first. */
export async function history(matchers: Matcher[], sinceMs: number, signal?: AbortSignal): Promise<Episode[]> {
  const fields = {filter: matchers.map(matcherText), start: Math.floor(sinceMs / 1000)}
  const {data} = await ask<{episodes: Episode[]}>('api/v1/alerts/history', fields, {signal})
  return data.episodes.toSorted((one, other) => Date.parse(other.startsAt) - Date.parse(one.startsAt))
}

/** All times that one alert fired. Its labels may not be known: an address names it by its fingerprint. */
export async function historyOf(fingerprint: string, labels: Labels | null, sinceMs: number, signal: AbortSignal): Promise<Episode[]> {
  const known = labels ? Object.entries(labels).map(([name, value]) => ({name, value, isRegex: false, isEqual: true})) : []
  return (await history(known, sinceMs, signal)).filter(episode => episode.fingerprint === fingerprint)
}

/** `{}/{team="db"}:{alertname="Full"}` without its empty parts. Values may hold any character. */
export function routeText(route: string): string {
  const matchers = /(?<=^|\/)\{(?:"(?:\\.|[^"\\])*"|[^"}])*\}/g
  const way = (route.match(matchers) ?? []).filter(part => part !== '{}')
  if (way[0]?.startsWith('{__notify__=')) return 'named by the rule'
  return way.length ? way.join(' → ') : 'the first route'
}

/** Alerts that began within a range and share a label value, other than the name, with one of `series`. */
export function about(series: Labels[], episodes: Episode[], startMs: number, endMs: number): Episode[] {
  const known = new Set(series.flatMap(labels => Object.entries(labels).filter(([name]) => name !== '__name__').map(pair => pair.join('\0'))))
  const isAbout = ({labels}: Episode) => Object.entries(labels).some(([name, value]) => name !== 'severity' && known.has(`${name}\0${value}`))
  return episodes.filter(episode => Date.parse(episode.startsAt) >= startMs && Date.parse(episode.startsAt) <= endMs && isAbout(episode))
}

/** Receivers whose newest notification of an alert that still fires was not delivered, each with one such alert and their count. */
export function undelivered(episodes: Episode[]): {receiver: string, error: string, episode: Episode, count: number}[] {
  const faults = new Map<string, {receiver: string, error: string, episode: Episode, count: number}>()
  for (const episode of episodes.filter(episode => !episode.endsAt)) {
    const newest = new Map(episode.notifications.toSorted((one, other) => Date.parse(one.at) - Date.parse(other.at))
      .map(told => [`${told.receiver} ${told.integration} ${told.route}`, told]))
    const failed = [...newest.values()].filter(told => told.result !== 'delivered')
    for (const {receiver, error} of new Map(failed.map(told => [told.receiver, told])).values()) {
      const known = faults.get(receiver)
      faults.set(receiver, known ? {...known, count: known.count + 1} : {receiver, error, episode, count: 1})
    }
  }
  return [...faults.values()]
}

/** The time and the receiver of the next notification. */
export function next(episodes: Episode[], nowMs = Date.now()): {atMs: number, receiver: string} | null {
  const [newest] = episodes
  if (!newest || newest.endsAt) return null
  const last = new Map(newest.notifications.toSorted((one, other) => Date.parse(one.at) - Date.parse(other.at))
    .map(told => [`${told.receiver} ${told.integration} ${told.route}`, told]))
  const times = [...last.values()].filter(told => told.nextAt).map(told => ({atMs: Date.parse(told.nextAt!), receiver: told.receiver}))
  return times.filter(time => time.atMs > nowMs - 60e3).sort((one, other) => one.atMs - other.atMs)[0] ?? null
}

/** The notifications that a silence would have muted. Only those of firing alerts count: a resolved one is sent only after a firing one. */
export function mutedBy(episodes: Episode[], sinceMs: number): number {
  const keys = episodes.flatMap(episode => episode.notifications)
    .filter(told => told.status === 'firing' && told.result === 'delivered' && Date.parse(told.at) >= sinceMs)
    .map(told => `${told.at} ${told.receiver} ${told.integration} ${told.route}`)
  return new Set(keys).size
}
