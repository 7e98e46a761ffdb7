// All API calls go through here. It retries requests that a failing node lost, falls back to an eventual read when no majority
// answers, and knows whether the server can be reached at all.
import {signal} from '@preact/signals'

import {server} from './address.ts'

export type Fields = Record<string, string | number | string[] | undefined>

/** How complete an answer is: up to when it holds every acknowledged sample, and which shards may lack some. */
export interface Freshness {
  consistency: 'strong' | 'eventual'
  newestMs: number | null
  shardsIncomplete: number[]
}

export interface Answer<T> {
  data: T
  warnings: string[]
  infos: string[]
  freshness?: Freshness
}

/** The server's refusal. */
export class Refusal extends Error {
  constructor(readonly status: number, readonly kind: string, text: string) {
    super(text)
  }
}

/** Null while the server answers, else since when it does not. */
export const silentSince = signal<number | null>(null)

/** Pauses before the retries of a request that a failing node or its load balancer lost. */
const PAUSES_MS = [50, 250, 1000]

export interface Progress {series: number, seriesAll: number}

interface Options {
  /** Called with the progress of a slow query. */
  progress?: (progress: Progress) => void
  method?: 'GET' | 'POST' | 'PUT' | 'DELETE'
  signal?: AbortSignal
  body?: string
  headers?: Record<string, string>
}

function form(fields: Fields): URLSearchParams {
  const search = new URLSearchParams()
  for (const [name, value] of Object.entries(fields)) {
    if (value !== undefined) [value].flat().forEach(one => search.append(name, String(one)))
  }
  return search
}

async function send(path: string, fields: Fields, options: Options): Promise<Response> {
  const method = options.method ?? 'GET'
  const search = form(fields).toString()
  const target = new URL(`${path}${search && `?${search}`}`, server)
  const init = {method, signal: options.signal, body: options.body, headers: options.headers}
  for (let attempt = 0; ; attempt++) {
    try {
      const response = await fetch(target, init)
      // An error that is not JSON comes from the load balancer.
      const isLost = [502, 503, 504].includes(response.status) && !isJson(response)
      if (!isLost || method !== 'GET' || attempt === PAUSES_MS.length) {
        if (!isLost) silentSince.value = null
        return response
      }
    } catch (error) {
      if (options.signal?.aborted) throw error
      if (method !== 'GET' || attempt === PAUSES_MS.length) {
        silentSince.value ??= Date.now()
        throw new Refusal(0, 'silent', 'The server does not answer.')
      }
    }
    await pause(PAUSES_MS[attempt], options.signal)
  }
}

function isLines(response: Response): boolean {
  return /ndjson/.test(response.headers.get('content-type') ?? '')
}

const NEWLINE = 10

function parsed(pieces: Uint8Array[]): any {
  const all = new Uint8Array(pieces.reduce((sum, piece) => sum + piece.length, 0))
  pieces.reduce((at, piece) => (all.set(piece, at), at + piece.length), 0)
  return JSON.parse(new TextDecoder().decode(all))
}

/** Lines of progress, the freshness, and the answer. */
async function followed<T>(response: Response, progress: (progress: Progress) => void): Promise<Answer<T>> {
  const reader = response.body!.getReader()
  let freshness: string | null = null
  // Bytes, which become text in one go: an answer may have tens of megabytes.
  let pieces: Uint8Array[] = []
  for (let isAnswer = false; ;) {
    let {value: piece} = await reader.read()
    if (!piece) break
    for (let end; !isAnswer && (end = piece.indexOf(NEWLINE)) >= 0; piece = piece.subarray(end + 1)) {
      const line = parsed([...pieces, piece.subarray(0, end)])
      pieces = []
      if (line.progress) progress(line.progress)
      if ('freshness' in line) { freshness = line.freshness; isAnswer = true }
    }
    pieces.push(piece)
  }
  const body = parsed(pieces)
  const codes: Record<string, number> = {bad_data: 400, execution: 422}
  if (body.status === 'error') throw new Refusal(codes[body.errorType] ?? 503, body.errorType, body.error)
  return {data: body.data, warnings: body.warnings ?? [], infos: body.infos ?? [], freshness: freshnessIn(freshness)}
}

function isJson(response: Response): boolean {
  return /json/.test(response.headers.get('content-type') ?? '')
}

export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, ms)
    signal?.addEventListener('abort', () => { clearTimeout(timer); reject(signal.reason) }, {once: true})
  })
}

/** `eventual; incomplete=2,5; newest=1795442400123` */
export function freshnessIn(header: string | null): Freshness | undefined {
  if (!header) return undefined
  const [consistency, ...fields] = header.split('; ')
  const values = Object.fromEntries(fields.map(field => field.split('=')))
  return {
    consistency: consistency as Freshness['consistency'],
    newestMs: values.newest ? Number(values.newest) : null,
    shardsIncomplete: values.incomplete?.split(',').map(Number) ?? [],
  }
}

/** Calls the API and unpacks its envelope. */
export async function ask<T>(path: string, fields: Fields = {}, options: Options = {}): Promise<Answer<T>> {
  for (let attempt = 0; ; attempt++) {
    try {
      return await answered<T>(path, fields, options)
    } catch (error) {
      if (error instanceof Refusal || options.signal?.aborted) throw error
      // The node died in the middle of its answer. Only GET requests are retried.
      if ((options.method ?? 'GET') !== 'GET' || attempt === PAUSES_MS.length) throw new Refusal(0, 'silent', 'The answer broke off.')
      await pause(PAUSES_MS[attempt], options.signal)
    }
  }
}

async function answered<T>(path: string, fields: Fields, options: Options): Promise<Answer<T>> {
  const headers = options.progress ? {...options.headers, accept: 'application/x-ndjson, application/json'} : options.headers
  const response = await send(path, fields, {...options, headers})
  if (isLines(response)) return followed(response, options.progress!)
  if (!isJson(response)) {
    const text = (await response.text()).trim()
    if (response.ok) return {data: text as T, warnings: [], infos: []}
    const kind = response.status === 503 ? 'starting' : 'refused'
    throw new Refusal(response.status, kind, kind === 'starting' ? 'The node is starting.' : text)
  }
  const body = await response.json()
  if (!response.ok || body.status === 'error') {
    // Prometheus' envelope, the native API's, or Alertmanager's two.
    const text = typeof body === 'string' ? body : [body.error ?? body.message ?? response.statusText, body.hint].filter(part => part).join('. ')
    throw new Refusal(response.status, body.errorType ?? 'refused', text)
  }
  const {data, warnings = [], infos = []} = 'data' in Object(body) ? body : {data: body}
  return {data, warnings, infos, freshness: freshnessIn(response.headers.get('x-tern-freshness'))}
}

/** A read of samples. Without a majority it answers what the node has, and says so. */
export async function read<T>(path: string, fields: Fields, options: Options = {}): Promise<Answer<T>> {
  try {
    return await ask<T>(path, fields, options)
  } catch (error) {
    if (!(error instanceof Refusal) || error.kind !== 'unavailable') throw error
    const answer = await ask<T>(path, {...fields, consistency: 'eventual'}, options)
    return {...answer, freshness: answer.freshness ?? {consistency: 'eventual', newestMs: null, shardsIncomplete: []}}
  }
}

/** Lines of JSON, as the search API answers. */
export async function lines<T>(path: string, fields: Fields, options: Options = {}): Promise<T[]> {
  const response = await send(path, fields, options)
  if (!response.ok) throw new Refusal(response.status, 'refused', await response.text())
  return (await response.text()).split('\n').filter(line => line).map(line => JSON.parse(line))
}
