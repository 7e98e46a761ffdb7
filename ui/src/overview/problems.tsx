// What is wrong with the cluster, each with what to do about it. `tern admin status` reports these problems too; a test checks that every
// sentence of `REMEDIES` stands in its source (src/operator/status_report.rs).
import {type NodeView, cluster} from '../live.ts'
import {Notice, type State} from '../parts/pieces.tsx'
import {agoText} from '../parts/time.ts'

export interface Problem {state: State, text: string, remedy: string}

const FREE_SHARE_MIN = 0.1
/** A replica lags when it is this many entries behind the newest that any node knows. */
const LAG_MAX = 10_000
const EXPIRY_WARNING_MS = 30 * 86_400_000

export const REMEDIES = {
  silent: 'Look there: systemctl status tern; journalctl -u tern.',
  replace: 'tern admin replace {id} NEW',
  noLeader: 'A majority of their replicas has to answer: bring nodes back that are silent. If they have moved, write their addresses into `peers` and restart. '
    + 'If they are lost for good: tern recover (TernShardWithoutLeader in the runbook).',
  notReady: 'It is starting, or has lost touch with the others; its log says which.',
  diskFull: 'Enlarge the disk, or remove other files from it. It takes writes again by itself when there is free space.',
  diskNearlyFull: 'Enlarge it or remove other files, or keep less: see TernDiskFull in the runbook.',
  damaged: 'It fetches them from other nodes by itself. If that comes again, replace the disk.',
  mismatch: 'This is shown for an hour. See TernReplicasDiffer in the runbook.',
  behind: 'It catches up by itself unless its disk or network is too slow.',
  certificate: 'Run `tern init --renew` and the commands that it prints, or replace the file; no restart is needed.',
  configuration: 'Correct the file and reload (SIGHUP). Until then its last good version is used, if there was one.',
  versions: 'Finish the upgrade, one node after the other: tern admin upgrade-check says which is next.',
}

const groupNames = (groups: number[]) => groups.map(group => group ? `shard ${group - 1}` : 'the meta group').join(', ')
const warning = (text: string, remedy: string): Problem => ({state: 'warning', text, remedy})
const critical = (text: string, remedy: string): Problem => ({state: 'critical', text, remedy})

/** `newest` is the highest committed index of each group. */
function ofNode(node: NodeView, hasMajority: boolean, newest: Map<number, number>): (Problem | false)[] {
  const {id, diskFreeBytes: free, diskBytes: all} = node
  if (!node.answers) {
    const text = `Node ${id} at ${node.http} does not answer${node.lastHeardMs ? `; it did ${agoText(node.lastHeardMs)}` : ''}.`
    // Replacing a node needs a majority.
    if (!hasMajority) return [critical(text, REMEDIES.silent)]
    const command = REMEDIES.replace.replace('{id}', String(id))
    return [warning(`${text} The others go on.`, `${REMEDIES.silent} If it will not come back, start an empty node with --join and run \`${command}\``)]
  }
  const late = node.groups?.filter(({group, voters, appliedIndex}) => voters.includes(id) && newest.get(group)! - appliedIndex > LAG_MAX) ?? []
  return [
    hasMajority && node.ready === false && warning(`Node ${id} is not ready.`, REMEDIES.notReady),
    node.diskFull ? critical(`Node ${id} takes no writes: its disk is full.`, `${REMEDIES.diskFull} \`tern admin status\` says what else frees space there.`)
      : typeof free === 'number' && !!all && free < all * FREE_SHARE_MIN && warning(`The disk of node ${id} is nearly full.`, REMEDIES.diskNearlyFull),
    !!node.damagedGroups?.length && warning(`Node ${id} found damaged files of ${groupNames(node.damagedGroups)}.`, REMEDIES.damaged),
    !!node.mismatches?.length && critical(`Node ${id} reports that replicas of ${groupNames(node.mismatches.map(({group}) => group))} differed.`, REMEDIES.mismatch),
    late.length > 0 && warning(`Node ${id} is behind: ${groupNames(late.map(({group}) => group))}.`, REMEDIES.behind),
  ]
}

/** Nodes that share a certificate are named together. */
function expiring(nodes: NodeView[], nowMs: number): Problem[] {
  const all = nodes.flatMap(({id, certificates}) => certificates?.map(certificate => ({id, ...certificate})) ?? [])
  return all.flatMap(one => {
    const same = all.filter(({setting, expiresMs}) => setting === one.setting && expiresMs === one.expiresMs)
    if (same[0] !== one || one.expiresMs - nowMs >= EXPIRY_WARNING_MS) return []
    const [what, time] = [`The certificate of node ${same.map(({id}) => id).join(', ')} (${one.setting})`, `${new Date(one.expiresMs).toISOString().slice(0, 16).replace('T', ' ')} UTC`]
    return one.expiresMs < nowMs ? critical(`${what} has expired, at ${time}.`, REMEDIES.certificate) : warning(`${what} expires at ${time}.`, REMEDIES.certificate)
  })
}

/** The worst first. */
export function problemsOf(all: NodeView[], nowMs = Date.now()): Problem[] {
  const nodes = all.filter(node => node.state !== 'removed')
  const hasMajority = nodes.filter(node => node.answers).length * 2 > nodes.length
  const replicas = nodes.flatMap(node => node.groups ?? [])
  const newest = new Map(replicas.toSorted((one, other) => one.committedIndex - other.committedIndex).map(({group, committedIndex}) => [group, committedIndex]))
  const isLed = (group: number) => nodes.some(({id, groups}) => groups?.some(one => one.group === group && one.leader === id))
  const leaderless = [...newest.keys()].filter(group => !isLed(group)).sort((one, other) => one - other)
  const versions = [...new Set(nodes.flatMap(node => node.version ?? []))]
  const found = [
    // An expired certificate is the cause of what follows.
    ...expiring(nodes, nowMs),
    nodes.length > 0 && !hasMajority
      && critical('Most nodes do not answer. Until they do, no shard has a leader: nothing can be written, no rule is evaluated, and nobody is told of alerts.', REMEDIES.noLeader),
    hasMajority && leaderless.length > 0 && critical(`No leader for ${groupNames(leaderless)}: writes to them are refused, and senders keep them. An election takes seconds.`, REMEDIES.noLeader),
    ...nodes.flatMap(node => ofNode(node, hasMajority, newest)),
    ...[...new Set(nodes.flatMap(node => node.fileProblems ?? []))].map(problem => warning(`The configuration is not in force as written: ${problem}`, REMEDIES.configuration)),
    versions.length > 1 && warning(`Nodes have different versions: ${versions.join(', ')}.`, REMEDIES.versions),
  ]
  return found.filter(problem => !!problem).sort((one, other) => Number(other.state === 'critical') - Number(one.state === 'critical'))
}

export function Problems() {
  return <>{problemsOf(cluster.value?.nodes ?? []).map(({state, text, remedy}, at) =>
    <Notice key={at} state={state}><strong>{text}</strong> {remedy.split('`').map((part, at) => at % 2 ? <code key={at}>{part}</code> : part)}</Notice>)}</>
}
