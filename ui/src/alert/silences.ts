// Matchers and silences, in Alertmanager's format.
import {ask} from '../ask.ts'
import {type Labels, patternOf, unquote, visible} from '../parts/labels.ts'

export interface Matcher {name: string, value: string, isRegex: boolean, isEqual?: boolean}

export interface Silence {
  id: string
  status: {state: 'active' | 'pending' | 'expired'}
  matchers: Matcher[]
  startsAt: string
  endsAt: string
  createdBy: string
  comment: string
  annotations?: Labels
}

/** The annotation of a silence that the server ends together with its alert: the alert's fingerprint. */
export const ENDS_WITH_ALERT = 'ends_with_alert'

export const isAcknowledgement = (silence: Silence) => ENDS_WITH_ALERT in (silence.annotations ?? {})

export function matches(matchers: Matcher[], labels: Labels): boolean {
  return matchers.every(({name, value, isRegex, isEqual = true}) => {
    const own = labels[name] ?? ''
    return (isRegex ? patternOf(value).test(own) : own === value) === isEqual
  })
}

/** `name="value"`, `name=~"a|b"` and so on, one a line or separated by commas. Null when something else stands there. */
export function readMatchers(text: string): Matcher[] | null {
  const pattern = /\s*("(?:[^"\\]|\\.)*"|[^\s=!~"{},]+)\s*(=~|!~|!=|=)\s*("(?:[^"\\]|\\.)*"|[^\s,"]*)\s*(?:,|\n|$)/gy
  const found: Matcher[] = []
  let end = 0
  const unquoted = (text: string) => text.startsWith('"') ? unquote(text) : text
  for (const match of text.matchAll(pattern)) {
    const [, name, operator, value] = match
    try {
      const isRegex = operator.endsWith('~')
      if (isRegex) patternOf(unquoted(value))
      found.push({name: unquoted(name), value: unquoted(value), isRegex, isEqual: operator[0] === '='})
    } catch {
      return null
    }
    end = match.index + match[0].length
  }
  return found.length && !text.slice(end).trim() ? found : null
}

export function matcherText({name, value, isRegex, isEqual = true}: Matcher): string {
  return `${name}${isEqual ? '=' : '!'}${isRegex ? '~' : isEqual ? '' : '='}${JSON.stringify(value)}`
}

export function matchersText(matchers: Matcher[]): string {
  return matchers.map(matcherText).join('\n')
}

export const exactly = (labels: Labels): Matcher[] =>
  Object.entries(visible(labels)).map(([name, value]) => ({name, value, isRegex: false, isEqual: true}))

export interface NewSilence {
  /** Of the silence that is changed. */
  id?: string
  matchers: Matcher[]
  startsMs?: number
  endsMs: number
  createdBy: string
  comment: string
  annotations?: Labels
}

export async function putSilence({startsMs = Date.now(), endsMs, ...rest}: NewSilence): Promise<void> {
  const body = {...rest, startsAt: new Date(startsMs).toISOString(), endsAt: new Date(endsMs).toISOString()}
  await ask('api/v2/silences', {}, {method: 'POST', body: JSON.stringify(body), headers: {'content-type': 'application/json'}})
}

export async function endSilence(id: string): Promise<void> {
  await ask(`api/v2/silence/${encodeURIComponent(id)}`, {}, {method: 'DELETE'})
}
