// What is wrong with the cluster, each with what to do about it. `tern admin status` reports the same.
import {type NodeView, cluster} from '../live.ts'
import {Notice, type State} from '../parts/pieces.tsx'
import {agoText} from '../parts/time.ts'

export interface Problem {state: State, text: string, cure: string, command?: string}

const FREE_SHARE_MIN = 0.1

const groupName = (group: number) => group ? `shard ${group - 1}` : 'the meta group'

function ofNode(node: NodeView, hasMajority: boolean): Problem[] {
  const {id, diskFreeBytes: free, diskBytes: all} = node
  if (!node.answers) {
    const text = `Node ${id} at ${node.http} does not answer${node.lastHeardMs ? `; it did ${agoText(node.lastHeardMs)}` : ''}.`
    return [hasMajority
      ? {state: 'warning', text: `${text} The others go on.`, cure: 'Start it again. If it will not come back, start a new node and run', command: `tern admin replace ${id} NEW`}
      : {state: 'critical', text, cure: 'Start it again. Its log says why it stopped:', command: 'journalctl -u tern'}]
  }
  const found: (Problem | false | undefined)[] = [
    hasMajority && node.ready === false && {state: 'warning', text: `Node ${id} is not ready.`, cure: 'It is starting, or cannot reach the others; its log says which.'},
    node.diskFull ? {state: 'critical', text: `Node ${id} takes no writes: its disk is full.`, cure: 'Make room, or shorten storage.retention on all nodes. It then takes writes again by itself.'}
      : typeof free === 'number' && !!all && free < all * FREE_SHARE_MIN
        && {state: 'warning', text: `The disk of node ${id} is nearly full.`, cure: 'Make room, or shorten storage.retention on all nodes.'},
    !!node.damagedGroups?.length && {
      state: 'warning', text: `Node ${id} found damaged files of ${node.damagedGroups.map(groupName).join(', ')}.`,
      cure: 'It fetches them from other nodes by itself. If that happens again, replace the disk.',
    },
    !!node.mismatches?.length && {
      state: 'critical', text: `Node ${id} reports that replicas of ${node.mismatches.map(({group}) => groupName(group)).join(', ')} differed.`,
      cure: 'See TernReplicasDiffer in the runbook.',
    },
  ]
  return found.filter(problem => !!problem)
}

/** The worst first. */
export function problemsOf(all: NodeView[]): Problem[] {
  const nodes = all.filter(node => node.state !== 'removed')
  const hasMajority = nodes.filter(node => node.answers).length * 2 > nodes.length
  const replicas = nodes.flatMap(node => node.groups ?? [])
  const leaderless = [...new Set(replicas.map(({group}) => group))].filter(group => !replicas.some(one => one.group === group && one.leader !== null))
  const versions = [...new Set(nodes.flatMap(node => node.version ?? []))]
  const found: (Problem | false)[] = [
    nodes.length > 0 && !hasMajority && {
      state: 'critical', text: 'Most nodes do not answer. Until they do, nothing can be written, no rule is evaluated, and nobody is told of alerts.',
      cure: 'Start them again. If their disks are lost, see TernShardWithoutLeader in the runbook.',
    },
    hasMajority && leaderless.length > 0 && {
      state: 'critical', text: `No leader for ${leaderless.map(groupName).join(', ')}: writes to them are refused, and senders keep them.`,
      cure: 'An election takes seconds. If this stays, bring back the nodes that hold their replicas.',
    },
    ...nodes.flatMap(node => ofNode(node, hasMajority)),
    ...[...new Set(nodes.flatMap(node => node.fileProblems ?? []))].map((problem): Problem => ({
      state: 'warning', text: `The configuration is not in force as written: ${problem}`, cure: 'Correct the file and reload it (SIGHUP).',
    })),
    versions.length > 1 && {state: 'warning', text: `Nodes have different versions: ${versions.join(', ')}.`, cure: 'Finish the upgrade. Which node is next:', command: 'tern admin upgrade-check'},
  ]
  return found.filter(problem => !!problem).sort((one, other) => Number(other.state === 'critical') - Number(one.state === 'critical'))
}

export function Problems() {
  return <>{problemsOf(cluster.value?.nodes ?? []).map(({state, text, cure, command}, at) =>
    <Notice key={at} state={state}><strong>{text}</strong> {cure} {command && <code>{command}</code>}</Notice>)}</>
}
