import {readFileSync} from 'node:fs'

import {expect, test, vi} from 'vitest'

import type {Group, NodeView} from '../live.ts'

vi.mock('../live.ts', () => ({}))
vi.mock('../parts/pieces.tsx', () => ({}))
const {REMEDIES, problemsOf} = await import('./problems.tsx')

const led = (leader: number | null, index = 5) => [{group: 3, leader, voters: [1, 2, 3], committedIndex: index, appliedIndex: index} as Group]
const texts = (...changes: Partial<NodeView>[]) => problemsOf([1, 2, 3].map((id, at) => (
  {id, http: `n${id}`, grpc: '', state: 'member', answers: true, ready: true, version: '1', groups: led(1), ...changes[at]}
))).map(({text}) => text)

test('a healthy cluster has no problem, and each fault is named once, the worst first', () => {
  expect(texts()).toEqual([])
  const fileProblems = ['job "a" is left out']
  expect(texts({diskFreeBytes: 5, diskBytes: 100, fileProblems}, {diskFull: true, fileProblems}, {damagedGroups: [0, 2], version: '2'})).toEqual([
    'Node 2 takes no writes: its disk is full.', 'The disk of node 1 is nearly full.', 'Node 3 found damaged files of the meta group, shard 1.',
    'The configuration is not in force as written: job "a" is left out', 'Nodes have different versions: 1, 2.',
  ])
})

test('without a majority, its consequences are not listed as further problems', () => {
  const silent = {answers: false, groups: undefined}
  expect(texts({ready: false, groups: led(null)}, silent, silent)).toEqual([expect.stringMatching(/^Most nodes/), 'Node 2 at n2 does not answer.', 'Node 3 at n3 does not answer.'])
  expect(texts({groups: led(null)}, {groups: led(null)}, silent)[0]).toMatch(/^No leader for shard 2/)
})

test('a leader that does not answer is none, and a replica far behind is named', () => {
  expect(texts({answers: false, groups: undefined})[0]).toMatch(/^No leader for shard 2/)
  expect(texts({groups: led(1, 20_000)}, {groups: led(1, 19_000)})).toEqual(['Node 3 is behind: shard 2.'])
})

test('a certificate is named once, from 30 days before it expires', () => {
  const inDays = (days: number) => ({certificates: [{setting: 'tls.node_ca', expiresMs: Math.floor(Date.now() / 86_400_000 + days) * 86_400_000}]})
  expect(texts(inDays(32))).toEqual([])
  const soon = inDays(29)
  expect(texts(soon, soon, inDays(-1))).toEqual([expect.stringMatching(/^The certificate of node 3 .* has expired/), expect.stringMatching(/node 1, 2 \(tls.node_ca\) expires/)])
})

test('the remedies are those of `tern admin status`', () => {
  const sources = ['operator/status_report.rs', 'trust.rs'].map(file => readFileSync(new URL(`../../../src/${file}`, import.meta.url), 'utf8'))
  const text = sources.join().replace(/\\\n\s*/g, '')
  expect(Object.values(REMEDIES).flatMap(remedy => remedy.split(/(?<=\.) /)).filter(sentence => !text.includes(sentence))).toEqual([])
})
