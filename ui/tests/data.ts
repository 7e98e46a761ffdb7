// What the tests look at: two hours of a service of ten instances with a planted fault, histograms of both kinds of the same
// durations, exemplars, and as many names as a large company has.
import type {Cluster} from './cluster.ts'

const STEP_S = 15
export const NAMES = 150_000

/** The hour that ends a minute ago, on a whole minute. The fault begins in its middle. */
export function times() {
  const end = Math.floor(Date.now() / 60_000) * 60 - 60
  return {start: end - 7200, fault: end - 1800, end}
}

type Labels = Record<string, string>

/** A small generator, so that every run has the same numbers. */
function noise(seed: number): () => number {
  let state = seed >>> 0 || 1
  return () => {
    state ^= state << 13; state ^= state >>> 17; state ^= state << 5
    return (state >>> 0) / 2 ** 32
  }
}

export async function load(cluster: Cluster): Promise<ReturnType<typeof times>> {
  const range = times()
  const lines: string[] = []
  const add = (metric: Labels, value: (time: number, at: number) => number) => {
    const [timestamps, values]: [number[], number[]] = [[], []]
    for (let time = range.start, at = 0; time <= range.end; time += STEP_S, at++) {
      timestamps.push(time * 1000)
      values.push(value(time, at))
    }
    lines.push(JSON.stringify({metric, values, timestamps}))
  }
  for (let instance = 0; instance < 10; instance++) {
    for (let path = 0; path < 10; path++) {
      const random = noise(instance * 100 + path + 7)
      // Every third instance runs the new version, which begins to do three times the work.
      const version = instance % 3 === 1 ? '2.4.1' : '2.4.0'
      let count = 0
      const labels = {__name__: 'http_requests_total', job: 'api', instance: `api-${instance}`, path: `/p${path}`, version, zone: `z${instance % 2}`}
      add(labels, time => {
        const factor = version === '2.4.1' && time >= range.fault ? 3 : 1
        return count += Math.round((path + 1) * 10 * factor * (0.95 + random() / 10))
      })
    }
    const random = noise(instance + 1)
    add({__name__: 'node_memory_MemFree_bytes', job: 'node', instance: `api-${instance}`}, () => (instance + 1) * 2 ** 28 * (0.9 + random() / 5))
  }
  await cluster.post('/api/v1/import', lines.join('\n'))
  await cluster.post('/api/v1/otlp/v1/metrics', JSON.stringify(durations(range)), 'application/json')
  const described = ['# HELP http_requests_total Requests that were answered.', '# TYPE http_requests_total counter', 'http_requests_total{job="other"} 1']
  await cluster.post('/api/v1/import/prometheus', `${described.join('\n')}\n`)
  return range
}

/** For the budgets: 1000 series of 1000 points, 100 of them with `part="0"`, and 12 000 of which one version in three begins to do twice the work. */
export async function loadMany(cluster: Cluster): Promise<ReturnType<typeof times>> {
  const end = Math.floor(Date.now() / 60_000) * 60 - 60
  const range = {start: end - 999 * STEP_S, fault: end - 1800, end}
  const points = (start: number, value: (time: number) => number) => {
    const seconds = Array.from({length: (end - start) / STEP_S + 1}, (_, at) => start + at * STEP_S)
    return {values: seconds.map(value), timestamps: seconds.map(time => time * 1000)}
  }
  const post = async (count: number, line: (at: number) => object) => {
    for (let from = 0; from < count; from += 500) await cluster.post('/api/v1/import', Array.from({length: 500}, (_, at) => JSON.stringify(line(from + at))).join('\n'))
  }
  await post(1000, at => {
    const random = noise(at + 1)
    let level = at
    return {metric: {__name__: 'many', instance: `i-${at}`, part: String(at % 10)}, ...points(range.start, () => level += random() - 0.5)}
  })
  const changed = {old: points(end - 3600, () => 1), new: points(end - 3600, time => time > range.fault ? 2 : 1)}
  await post(12_000, at => ({
    metric: {__name__: 'changing', instance: `i-${at % 600}`, path: `/p${Math.floor(at / 600)}`, zone: `z${at % 4}`, version: at % 3 ? '2.4.0' : '2.4.1'},
    ...(at % 3 ? changed.old : changed.new),
  }))
  return range
}

/** For the budgets: 200 noisy counters and gauges on each of 1000 hosts, for 15 minutes. Five minutes before the end, 30 of `host-77` triple. */
export async function loadSystem(cluster: Cluster): Promise<ReturnType<typeof times>> {
  const end = Math.floor(Date.now() / 60_000) * 60 - 60
  const range = {start: end - 900, fault: end - 300, end}
  const seconds = Array.from({length: 900 / STEP_S + 1}, (_, at) => range.start + at * STEP_S)
  const timestamps = JSON.stringify(seconds.map(time => time * 1000))
  const random = noise(1)
  for (let from = 0; from < 1000; from += 25) {
    const lines = Array.from({length: 25 * 200}, (_, at) => {
      const [host, metric] = [from + Math.floor(at / 200), at % 200]
      const isCounter = metric % 2 === 0
      let count = 0
      const values = seconds.map(time => {
        const level = Math.round((100 + metric) * (0.9 + random() / 5) * (host === 77 && metric < 30 && time > range.fault ? 3 : 1))
        return isCounter ? count += level : level
      })
      const labels = {__name__: `service_${metric}${isCounter ? '_total' : ''}`, job: `job-${host % 10}`, instance: `host-${host}`}
      return `{"metric":${JSON.stringify(labels)},"values":[${values}],"timestamps":${timestamps}}`
    })
    await cluster.post('/api/v1/import', lines.join('\n'))
  }
  return range
}

/** Names that nobody looks for, one series each. */
export async function loadNames(cluster: Cluster): Promise<void> {
  const now = Date.now()
  for (let from = 0; from < NAMES; from += 50_000) {
    const names = Array.from({length: 50_000}, (_, at) => JSON.stringify({metric: {__name__: `filler_${from + at}`}, values: [1], timestamps: [now]}))
    await cluster.post('/api/v1/import', names.join('\n'))
  }
}

/** OpenTelemetry's form of the same durations as a classic and as a native histogram, with an exemplar a minute. */
function durations(range: ReturnType<typeof times>) {
  // Both have bounds at powers of two, from 1/64 s to 4 s.
  const bounds = Array.from({length: 9}, (_, at) => 2 ** (at - 6))
  const counts = new Array<number>(bounds.length + 1).fill(0)
  const random = noise(42)
  const classic: object[] = []
  const native: object[] = []
  for (let time = range.start; time <= range.end; time += STEP_S) {
    const middle = time >= range.fault ? 6.5 : 3.5
    for (let one = 0; one < 40; one++) counts[Math.min(8, Math.max(1, Math.round(middle + (random() + random() - 1) * 3)))]++
    const count = counts.reduce((sum, count) => sum + count)
    const common = {startTimeUnixNano: String(range.start * 1e9), timeUnixNano: `${time}000000000`, count: String(count), sum: count / 8}
    const exemplar = {timeUnixNano: `${time}000000000`, asDouble: 2 ** (middle - 6.5), traceId: time.toString(16).padStart(32, '0'), spanId: '0000000000000001'}
    classic.push({...common, explicitBounds: bounds, bucketCounts: counts.map(String), exemplars: time % 60 ? [] : [exemplar]})
    // Bucket i of scale 0 holds (2^i, 2^(i+1)]; the first classic one that is used, (2^-6, 2^-5], is i = -6.
    native.push({...common, scale: 0, zeroCount: '0', positive: {offset: -6, bucketCounts: counts.slice(1).map(String)}})
  }
  const metrics = [
    {name: 'http_request_duration_seconds', description: 'How long an answer took.', unit: '', histogram: {aggregationTemporality: 2, dataPoints: classic}},
    {name: 'native_duration_seconds', description: 'The same.', unit: '', exponentialHistogram: {aggregationTemporality: 2, dataPoints: native}},
  ]
  return {resourceMetrics: [{resource: {attributes: [{key: 'service.name', value: {stringValue: 'api'}}]}, scopeMetrics: [{metrics}]}]}
}
