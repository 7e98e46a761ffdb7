// State that all pages share: the state of the cluster, what the server can do, what this account may do. Asked for
// every few seconds while the page is seen.
import {computed, signal} from '@preact/signals'

import {home} from './address.ts'
import {ask, silentSince} from './ask.ts'

export interface Group {
  group: number
  shard: number | null
  leader: number | null
  role: string
  term: number
  lastIndex: number
  committedIndex: number
  appliedIndex: number
  voters: number[]
  learners: number[]
}

/** A node as it sees itself; `groups` is absent when it does not answer. */
export interface NodeView {
  id: number
  http: string
  grpc: string
  state: string
  answers: boolean
  ready?: boolean
  diskFull?: boolean
  damagedGroups?: number[]
  mismatches?: {group: number}[]
  /** Parts of its configuration files that are not in force. */
  fileProblems?: string[]
  certificates?: {setting: string, expiresMs: number}[]
  /** Older nodes do not tell the next four. */
  diskFreeBytes?: number | null
  diskBytes?: number | null
  version?: string | null
  startedMs?: number | null
  /** When this page last saw it answer. */
  lastHeardMs?: number
  groups?: Group[]
}

export interface Cluster {
  nodeId: number
  clusterId: string
  ready: boolean
  shards: number
  members: {id: number, grpc: string, http: string, state: string}[]
  groups: Group[]
  nodes?: NodeView[]
}

export interface Account {
  name: string | null
  roles: string[]
  admin: boolean
}

export const cluster = signal<Cluster | null>(null)
export const heardAt = signal(0)
/** Grows whenever alerts, silences, rules or the nodes that answer have changed, whoever changed them. */
export const changes = signal(0)

export const account = signal<Account | null>(null)

/** Why a button that changes something is off; null when it is on. */
export const whyNoWrite = computed(() => {
  const roles = account.value?.roles
  if (!roles || roles.includes('write') || roles.includes('admin')) return isMajorityThere.value ? null : 'no majority answers'
  return 'needs the role write'
})

/** The same for rules. */
export const whyNoAdmin = computed(() => {
  const roles = account.value?.roles
  return roles && !roles.includes('admin') ? 'needs the role admin' : isMajorityThere.value ? null : 'no majority answers'
})

export const nodesAnswering = computed(() => {
  const state = cluster.value
  if (!state) return null
  const nodes = state.nodes?.filter(node => node.state !== 'removed')
  const all = nodes?.length ?? state.members.length
  return {all, up: nodes ? nodes.filter(node => node.answers).length : all}
})

export const isMajorityThere = computed(() => {
  const counted = nodesAnswering.value
  return !counted || counted.up * 2 > counted.all
})

/** The server announces when a node comes or goes. Without a majority or without the stream of changes, the page polls more often. */
const POLL_MS = 15_000
const POLL_UNTOLD_MS = 5_000
const POLL_TROUBLED_MS = 2_500

function pollMs(): number {
  const counted = nodesAnswering.peek()
  if (silentSince.peek() || counted && counted.up < counted.all) return POLL_TROUBLED_MS
  return stream?.readyState === EventSource.OPEN ? POLL_MS : POLL_UNTOLD_MS
}

const lastHeard = new Map<number, number>()
let timer = 0
async function poll(): Promise<void> {
  clearTimeout(timer)
  if (document.hidden) return
  if (!account.peek()) ask<Account>('api/v1/status/account').then(answer => { account.value = answer.data }, () => {})
  try {
    const {data} = await ask<Cluster>('api/v1/status/cluster', {nodes: 'all'})
    data.nodes?.forEach(node => { if (node.answers) lastHeard.set(node.id, Date.now()) })
    cluster.value = {...data, nodes: data.nodes?.map(node => ({...node, lastHeardMs: lastHeard.get(node.id)}))}
    heardAt.value = Date.now()
  } catch { /* ask() has noted that the server is silent. */ }
  clearTimeout(timer)
  timer = window.setTimeout(poll, pollMs())
}

const LISTEN_AGAIN_MS = 15_000

/** The stream on which the server announces changes; open while the page is visible. */
let stream: EventSource | null = null
let again = 0
function listen(): void {
  clearTimeout(again)
  if (document.hidden || stream) return
  stream = new EventSource(new URL('changes', home))
  stream.onmessage = () => { changes.value++; poll() }
  stream.onerror = () => {
    poll()
    // The browser reconnects by itself only after a broken connection.
    if (stream?.readyState !== EventSource.CLOSED) return
    silence()
    again = window.setTimeout(listen, LISTEN_AGAIN_MS)
  }
}

function silence(): void {
  stream?.close()
  stream = null
}

let isWatching = false
export function watch(): void {
  if (isWatching) return
  isWatching = true
  document.addEventListener('visibilitychange', () => {
    if (document.hidden) return silence()
    poll()
    listen()
  })
  poll()
  listen()
}
