// Asks the range queries of panels. When many panels refresh at once, their queries travel as one, so that an open page costs the server one
// request a refresh.
//
// A query is first asked alone: then panels appear one by one, and each has its own error. Only one that has had a small answer, or is
// expected to, is joined with others. If the joined query fails or is cut, each is asked alone again.
import {type Answer, type Fields, read} from '../ask.ts'
import type {RawSeries} from '../graph/matrix.ts'

type Matrix = Answer<{result: RawSeries[]}>

export const SERIES_MAX = 1000
const SMALL_SERIES_MAX = 100
const JOINED_SERIES_MAX = 4000
const JOINED_QUERIES_MAX = 48
const REMEMBERED_MAX = 2000
/** The panels of one refresh ask within this time. */
const GATHER_MS = 20
const PLACE = '__query__'

interface Waiting {query: string, signal: AbortSignal, resolve: (answer: Matrix | null) => void}

/** Whether the last answer was small, by query. */
const small = new Map<string, boolean>()
const smallMatchers = new Set<string>()
/** By the other parameters, which all queries of a request have in common. */
const gathering = new Map<string, Waiting[]>()

/** Queries with this matcher are joined from the first time on. A browser sends only six requests at a time. */
export function expectSmall(matcher: string): void {
  smallMatchers.add(matcher)
}

/** The answer of `api/v1/query_range`; `fields` are its parameters but for the query. */
export async function askRange(query: string, fields: Fields, signal: AbortSignal): Promise<Matrix> {
  const isSmall = small.get(query) ?? [...smallMatchers].some(matcher => query.includes(`{${matcher}`))
  const joined = isSmall ? await new Promise<Matrix | null>(resolve => gather({query, signal, resolve}, fields)) : null
  const answer = joined ?? await read<Matrix['data']>('api/v1/query_range', {...fields, query, limit: SERIES_MAX}, {signal})
  if (small.size >= REMEMBERED_MAX) small.clear()
  // A scalar has no labels, and cannot be joined.
  const {result} = answer.data
  small.set(query, result.length <= SMALL_SERIES_MAX && !/^[\s\d.+*/()-]*(scalar\(|time\(\)[\s\d.+*/()-]*$|$)/.test(query))
  return answer
}

function gather(one: Waiting, fields: Fields): void {
  const key = JSON.stringify(fields)
  let group = gathering.get(key)
  if (!group || group.length === JOINED_QUERIES_MAX) {
    const next: Waiting[] = group = []
    gathering.set(key, next)
    setTimeout(() => {
      if (gathering.get(key) === next) gathering.delete(key)
      askTogether(next, fields).catch(() => null).then(answers => next.forEach(({resolve}, at) => resolve(answers?.[at] ?? null)))
    }, GATHER_MS)
  }
  group.push(one)
}

async function askTogether(group: Waiting[], fields: Fields): Promise<Matrix[] | null> {
  if (group.length === 1) return null
  const control = new AbortController()
  group.forEach(({signal}) => signal.addEventListener('abort', () => { if (group.every(({signal}) => signal.aborted)) control.abort() }, {once: true}))
  // A query may end in a comment.
  const query = group.map(({query}, at) => `label_replace(${query}\n, "${PLACE}", "${at}", "", "")`).join(' or ')
  const options = {method: 'POST' as const, body: String(new URLSearchParams({query})), headers: {'content-type': 'application/x-www-form-urlencoded'}, signal: control.signal}
  const answer = await read<Matrix['data']>('api/v1/query_range', {...fields, limit: JOINED_SERIES_MAX}, options)
  if (answer.data.result.length >= JOINED_SERIES_MAX) return null
  const results = group.map((): RawSeries[] => [])
  for (const {metric: {[PLACE]: at, ...metric}, ...series} of answer.data.result) results[Number(at)].push({...series, metric})
  return results.map(result => ({...answer, data: {result}}))
}
