// The routing tree of the alert manager's configuration, and the way of an alert through it.
import {loadAll} from 'js-yaml'

import type {Labels} from '../parts/labels.ts'
import {type Matcher, matcherText, matches, readMatchers} from './silences.ts'

interface WrittenRoute {
  receiver?: string
  matchers?: string[]
  match?: Labels
  match_re?: Labels
  group_by?: string[]
  group_wait?: string
  group_interval?: string
  repeat_interval?: string
  mute_time_intervals?: string[]
  active_time_intervals?: string[]
  continue?: boolean
  routes?: WrittenRoute[]
}

export interface Route {
  /** Its place in the tree: `0.2.1`. */
  id: string
  matchers: Matcher[]
  /** Conditions that only the server can evaluate, as they are written. */
  unreadable: string[]
  /** Settings that a route lacks are inherited from its parent. */
  receiver: string
  groupBy: string[]
  wait: string
  interval: string
  repeat: string
  muted: string[]
  active: string[]
  continues: boolean
  routes: Route[]
}

type Inherited = Pick<Route, 'receiver' | 'groupBy' | 'wait' | 'interval' | 'repeat'>

export function routesIn(config: string): Route | null {
  const {route} = (loadAll(config)[0] ?? {}) as {route?: WrittenRoute}
  return route ? read(route, '0', {receiver: '', groupBy: [], wait: '30s', interval: '5m', repeat: '4h'}) : null
}

function read(route: WrittenRoute, id: string, above: Inherited): Route {
  const old = (fields: Labels | undefined, isRegex: boolean) => Object.entries(fields ?? {}).map(([name, value]) => matcherText({name, value: String(value), isRegex}))
  const own = {
    receiver: route.receiver || above.receiver, groupBy: route.group_by ?? above.groupBy, wait: route.group_wait ?? above.wait,
    interval: route.group_interval ?? above.interval, repeat: route.repeat_interval ?? above.repeat,
  }
  const written = [...(route.matchers ?? []).map(text => text.replace(/^\s*\{|\}\s*$/g, '')), ...old(route.match, false), ...old(route.match_re, true)]
  return {
    ...own, id, matchers: written.flatMap(text => readMatchers(text) ?? []), unreadable: written.filter(text => text.trim() && !readMatchers(text)), muted: route.mute_time_intervals ?? [],
    active: route.active_time_intervals ?? [], continues: route.continue ?? false, routes: (route.routes ?? []).map((child, at) => read(child, `${id}.${at}`, own)),
  }
}

/** The routes that an alert ends in, in the order of the tree. The first child that matches ends the search, unless it continues. */
export function waysOf(route: Route, labels: Labels): Route[] {
  if (!matches(route.matchers, labels)) return []
  const found: Route[] = []
  for (const child of route.routes) {
    const below = waysOf(child, labels)
    found.push(...below)
    if (below.length && !child.continues) break
  }
  return found.length ? found : [route]
}
