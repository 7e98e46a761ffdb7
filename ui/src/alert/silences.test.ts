import {expect, test, vi} from 'vitest'

vi.mock('../ask.ts', () => ({}))
const {matches, matchersText, readMatchers} = await import('./silences.ts')

test('matchers are read as they are written', () => {
  const text = 'job="api"\ninstance=~"a\\"|b"\nteam!="x"\nzone!~"z.*"'
  const matchers = readMatchers(text)!
  expect(matchersText(matchers)).toBe(text)
  expect(matches(matchers, {job: 'api', instance: 'b', zone: 'a'})).toBe(true)
  expect(matches(matchers, {job: 'api', instance: 'b', zone: 'z1'})).toBe(false)
  expect(readMatchers('job=api, team=infra')).toHaveLength(2)
  for (const wrong of ['', 'job', 'job="a', 'a="b" c', 'a=~"("']) expect(readMatchers(wrong), wrong).toBeNull()
})

test('patterns and escapes are read as Alertmanager reads them', () => {
  expect(matches(readMatchers('alertname=~"(?i)diskfull"')!, {alertname: 'DiskFull'})).toBe(true)
  expect(readMatchers(String.raw`instance=~"db1\.\d+", path="a\\b"`)!.map(({value}) => value)).toEqual([String.raw`db1\.\d+`, String.raw`a\b`])
})
