import {expect, test, vi} from 'vitest'

vi.mock('../ask.ts', () => ({}))
const {routesIn, waysOf} = await import('./routes.ts')

const CONFIG = `
route:
  receiver: everybody
  group_by: [alertname]
  routes:
    - matchers: ['team="db"']
      receiver: db
      continue: true
      routes:
        - {matchers: ['severity="critical"'], receiver: db-phone, repeat_interval: 1h}
    - matchers: ['{severity=~"critical|page"}']
      receiver: phone
    - match_re: {team: 'web.*'}
      receiver: web
receivers: [{name: everybody}, {name: db}, {name: db-phone}, {name: phone}, {name: web}]
`

test.each([
  [{}, ['everybody']],
  [{team: 'db'}, ['db']],
  [{team: 'db', severity: 'critical'}, ['db-phone', 'phone']],
  [{team: 'web-1', severity: 'page'}, ['phone']],
  [{team: 'web-1'}, ['web']],
])('%o goes to %o', (labels, receivers) => {
  expect(waysOf(routesIn(CONFIG)!, labels as Record<string, string>).map(route => route.receiver)).toEqual(receivers)
})

test('a route has what those above it say', () => {
  const [, phone] = waysOf(routesIn(CONFIG)!, {team: 'db', severity: 'critical'})
  expect(phone).toMatchObject({groupBy: ['alertname'], wait: '30s', repeat: '4h'})
  expect(waysOf(routesIn(CONFIG)!, {team: 'db', severity: 'critical'})[0].repeat).toBe('1h')
  expect(routesIn('')).toBeNull()
})

test('a condition that cannot be evaluated here is named', () => {
  const {routes} = routesIn(`route: {receiver: a, routes: [{matchers: ['team=~"(?U)db"']}, {match_re: {team: 'a(?i)b'}}]}`)!
  expect(routes.map(({matchers, unreadable}) => [matchers, unreadable])).toEqual([[[], ['team=~"(?U)db"']], [[], ['team=~"a(?i)b"']]])
})
