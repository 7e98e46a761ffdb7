// Cluster: the nodes, who leads which shard and how far each replica is, queries, what has the most series, settings.
import {useEffect, useState} from 'preact/hooks'

import {to} from '../address.ts'
import {type Answer, ask} from '../ask.ts'
import {type Cluster as State, type NodeView, cluster, heardAt} from '../live.ts'
import {Problems} from '../overview/problems.tsx'
import {Status} from '../parts/pieces.tsx'
import {isUtc} from '../parts/settings.ts'
import {agoText, dateTimeText} from '../parts/time.ts'
import {valueText} from '../parts/unit.ts'

export function Cluster() {
  const state = cluster.value
  if (!state) return <><h1>Cluster</h1><p class="faint">…</p></>
  const nodes = state.nodes ?? [{id: state.nodeId, http: '', grpc: '', state: '', answers: true, groups: state.groups}]
  return <>
    <h1>Cluster</h1>
    <Problems />
    <Nodes nodes={nodes} />
    <Shards state={state} nodes={nodes} />
    <Queries />
    <Cardinality />
    <Settings />
  </>
}

/** Entries that a majority has and this replica has not applied. */
export function lag(state: NodeView[], node: NodeView, group: number): number | null {
  const own = node.groups?.find(one => one.group === group)
  const committed = state.flatMap(other => other.groups ?? []).filter(one => one.group === group).map(one => one.committedIndex)
  return own ? Math.max(0, Math.max(...committed) - own.appliedIndex) : null
}

function diskText({diskFreeBytes: free, diskBytes: all}: NodeView): string {
  if (typeof free !== 'number' || !all) return '–'
  const size = (bytes: number) => valueText(bytes, {unit: 'B', isRate: false})
  return `${size(free)} of ${size(all)} free`
}

function Nodes({nodes}: {nodes: NodeView[]}) {
  const leads = (node: NodeView) => node.groups?.filter(group => group.leader === node.id && group.role === 'leader').length
  const behind = (node: NodeView) => Math.max(0, ...(node.groups ?? []).map(group => lag(nodes, node, group.group) ?? 0))
  return <section class="panel"><h2>Nodes</h2><div class="scroll" tabIndex={0} role="region" aria-label="Nodes"><table class="nodes">
    <thead><tr><th scope="col">Node</th><th scope="col">State</th><th scope="col" class="minor">HTTP</th><th scope="col" class="minor">gRPC</th>
      <th scope="col">Version</th><th scope="col">Started</th><th scope="col" class="number">Disk</th><th scope="col" class="number">leads</th>
      <th scope="col" class="number">behind</th></tr></thead>
    <tbody>{nodes.map(node => <tr key={node.id} data-node={node.id}>
      <th scope="row">{node.id}</th>
      <td>{!node.answers ? <Status state="critical">silent{node.lastHeardMs ? `, heard ${agoText(node.lastHeardMs)}` : ''}</Status>
        : node.diskFull ? <Status state="warning">disk almost full</Status>
          : node.ready === false ? <Status state="warning">not ready</Status> : <Status state="ok">{node.state || 'ok'}</Status>}</td>
      <td class="mono minor">{node.http}</td><td class="mono minor">{node.grpc}</td>
      <td>{node.version ?? '–'}</td>
      <td title={node.startedMs ? dateTimeText(node.startedMs, isUtc.value) : undefined}>{node.startedMs ? agoText(node.startedMs) : '–'}</td>
      <td class="number">{diskText(node)}</td>
      <td class="number">{node.answers ? leads(node) : '–'}</td>
      <td class="number" data-lag={node.answers ? behind(node) : undefined}>{node.answers ? `${behind(node)} entries` : '–'}</td>
    </tr>)}</tbody>
  </table></div></section>
}

function Shards({state, nodes}: {state: State, nodes: NodeView[]}) {
  const groups = [...new Set(nodes.flatMap(node => node.groups?.map(group => group.group) ?? []))].sort((one, other) => one - other)
  const leaderOf = (group: number) => {
    const views = nodes.flatMap(node => node.groups ?? []).filter(one => one.group === group).sort((one, other) => other.term - one.term)
    return views.find(view => view.leader !== null)?.leader
  }
  return <section class="panel"><h2>Shards</h2>
    <p class="faint">{state.shards} shards. ★ leads. The number tells how many entries a replica is behind.</p>
    <div class="scroll" tabIndex={0} role="region" aria-label="Shards"><table class="shards">
      <thead><tr><th scope="col">Shard</th>{nodes.map(node => <th scope="col" key={node.id} class="number">node {node.id}</th>)}</tr></thead>
      <tbody>{groups.map(group => <tr key={group} data-group={group} data-leader={leaderOf(group)}>
        <th scope="row">{group === 0 ? 'meta' : group - 1}</th>
        {nodes.map(node => {
          const behind = lag(nodes, node, group)
          const kind = behind === null ? '' : behind > 1000 ? 'critical' : behind > 100 ? 'warning' : ''
          return <td key={node.id} class={`number ${kind}`}>{behind === null ? (node.answers ? '' : '◌') : <>{leaderOf(group) === node.id
            && <span title="leader">★<span class="hidden"> leader,</span></span>} {behind}</>}</td>
        })}
      </tr>)}</tbody>
    </table></div></section>
}

/** Asked once, and again with every look at the cluster when `isLive`. */
function useAsked<T>(path: string, fields: Record<string, string | number> = {}, isLive = false): T | null {
  const [answer, setAnswer] = useState<Answer<T> | null>(null)
  const beat = isLive ? Math.floor(heardAt.value / 10_000) : 0
  useEffect(() => { ask<T>(path, fields).then(setAnswer, () => {}) }, [beat, path])
  return answer?.data ?? null
}

interface ActiveQuery {id: string, query: string, duration: string, remote_addr: string}
interface HeavyQuery {query: string, count: number, timeRangeSeconds: number, sumDurationSeconds: number}

function Queries() {
  const active = useAsked<ActiveQuery[]>('api/v1/status/active_queries', {}, true)
  const top = useAsked<{topBySumDuration: HeavyQuery[]}>('api/v1/status/top_queries', {topN: 10, maxLifetime: '1h'})
  return <section class="panel"><h2>Queries of this node</h2>
    <h3>Running</h3>
    {active?.length ? <table><tbody>{active.map(query => <tr key={query.id}><td class="mono">{query.query}</td><td class="number">{query.duration}</td>
      <td class="mono">{query.remote_addr}</td></tr>)}</tbody></table> : <p class="faint">None.</p>}
    <h3>Heaviest of the last hour</h3>
    {top?.topBySumDuration?.length ? <table>
      <thead><tr><th scope="col">Query</th><th scope="col" class="number">times</th><th scope="col" class="number">together</th></tr></thead>
      <tbody>{top.topBySumDuration.map(query => <tr key={query.query + query.timeRangeSeconds}><td class="mono"><a href={to('explore', {q: query.query})}>{query.query}</a></td>
        <td class="number">{query.count}</td><td class="number">{valueText(query.sumDurationSeconds, {unit: 's', isRate: false})}</td></tr>)}</tbody>
    </table> : <p class="faint">None yet.</p>}
  </section>
}

type Counted = {name: string, value: number}[]
interface Totals {
  headStats: {numSeries: number, numLabelPairs: number}
  seriesCountByMetricName: Counted
  labelValueCountByLabelName: Counted
  seriesCountByLabelValuePair: Counted
}

function Cardinality() {
  const totals = useAsked<Totals>('api/v1/status/tsdb', {limit: 10})
  const unused = useAsked<{records: {metricName: string}[]}>('api/v1/status/metric_names_stats', {le: 0, limit: 10})
  if (!totals) return null
  const list = (title: string, entries: {name: string, value?: number}[]) => <div><h3>{title}</h3><table><tbody>{entries.map(({name, value}) =>
    <tr key={name}><td class="mono">{name.split(/(?<=_)/).flatMap((part, at) => at ? [<wbr />, part] : [part])}</td>
      {value !== undefined && <td class="number">{valueText(value)}</td>}</tr>)}</tbody></table></div>
  return <section class="panel"><h2>{valueText(totals.headStats.numSeries)} series</h2>
    <div class="columns">
      {list('Metrics with the most series', totals.seriesCountByMetricName)}
      {list('Labels with the most values', totals.labelValueCountByLabelName)}
      {list('Pairs in the most series', totals.seriesCountByLabelValuePair)}
      {unused?.records?.length ? list('Never asked for since the start', unused.records.map(record => ({name: record.metricName}))) : null}
    </div>
  </section>
}

/** Settings that are no defaults: name, value, where it comes from. */
export function changed(yaml: string): [string, string, string][] {
  let section = ''
  return yaml.split('\n').flatMap((line): [string, string, string][] => {
    const match = /^( *)(\w+):(?: (.*?))?(?:  # (from [^"]*))?$/.exec(line)
    if (!match) return []
    const [, indent, name, value, origin] = match
    if (!indent) section = value === undefined ? `${name}.` : ''
    return origin ? [[indent ? section + name : name, value, origin]] : []
  })
}

function Settings() {
  const config = useAsked<{yaml: string}>('api/v1/status/config')
  const build = useAsked<{version: string, revision: string}>('api/v1/status/buildinfo')
  return <section class="panel"><h2>Settings of this node</h2>
    <p class="faint">{build && `${build.revision.replace('-', ' ')}, speaks the API of Prometheus ${build.version}`}</p>
    {config && <div class="scroll" tabIndex={0} role="region" aria-label="Changed settings"><table><tbody>{changed(config.yaml).map(([name, value, origin]) =>
      <tr key={name}><th scope="row" class="mono">{name}</th><td class="mono">{value}</td><td class="faint">{origin}</td></tr>)}</tbody></table></div>}
    <details><summary>Every setting</summary><pre tabIndex={0}>{config?.yaml}</pre></details>
  </section>
}
