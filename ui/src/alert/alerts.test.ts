import {expect, test, vi} from 'vitest'

vi.mock('../ask.ts', () => ({}))
vi.mock('../live.ts', () => ({changes: {value: 0}}))
const {join} = await import('./alerts.ts')
const {ENDS_WITH_ALERT} = await import('./silences.ts')

const labels = {alertname: 'Down', job: 'api'}
const rule = {type: 'alerting' as const, name: 'Down', query: 'up == 0', health: 'ok', lastEvaluation: '', evaluationTime: 0,
  alerts: [{labels: {...labels, __notify__: 'ops'}, annotations: {}, state: 'firing' as const, activeAt: '2026-12-17T12:00:00Z', value: '0e+00'}]}
const group = {name: 'g', file: '', interval: 15, rules: [rule]}
const sent = (more: object, silencedBy: string[]) => ({labels: {...labels, ...more}, annotations: {}, startsAt: '2026-12-17T12:01:00Z', endsAt: '', fingerprint: 'f1',
  receivers: [{name: 'phone'}], status: {state: 'suppressed' as const, silencedBy, inhibitedBy: []}})
const silence = (annotations: Record<string, string>) => ({id: 's', status: {state: 'active' as const}, matchers: [], startsAt: '', endsAt: '', createdBy: 'Ann', comment: '', annotations})

test('an alert that was sent is one with the alert of its rule', () => {
  for (const more of [{}, {cluster: 'eu'}]) {
    const alerts = join([group], [sent(more, ['s'])], [silence({})])
    expect(alerts).toHaveLength(1)
    expect(alerts[0]).toMatchObject({id: 'f1', state: 'silenced', value: 0, receivers: ['phone'], owner: null, sinceMs: Date.parse('2026-12-17T12:00:00Z')})
    expect(alerts[0].labels).not.toHaveProperty('__notify__')
  }
})

test('whoever acknowledged an alert is named', () => {
  expect(join([group], [sent({}, ['s'])], [silence({[ENDS_WITH_ALERT]: 'f1'})])[0]).toMatchObject({state: 'acknowledged', owner: 'Ann'})
  expect(join([group], [sent({}, [])], [])[0]).toMatchObject({state: 'firing', owner: null})
})

test('an alert stays visible beside others that have its labels and more', () => {
  const all = [{device: 'a'}, {}, {device: 'b'}].map((more, at) => ({...sent(more, []), fingerprint: `f${at}`}))
  expect(join([], all, []).map(alert => alert.id).sort()).toEqual(['f0', 'f1', 'f2'])
  expect(join([group], all, []).filter(alert => alert.rule).map(alert => alert.id)).toEqual(['f1'])
})

test('a sent alert is also known by the id that it had while it was pending', () => {
  expect(join([group], [sent({cluster: 'eu'}, [])], [])[0].pendingId).toBe(join([group], [], [])[0].id)
})
