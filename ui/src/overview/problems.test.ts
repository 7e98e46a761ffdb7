import {expect, test, vi} from 'vitest'

import type {Group, NodeView} from '../live.ts'

vi.mock('../live.ts', () => ({}))
vi.mock('../parts/pieces.tsx', () => ({}))
const {problemsOf} = await import('./problems.tsx')

const led = (leader: number | null) => [{group: 3, leader} as Group]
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
