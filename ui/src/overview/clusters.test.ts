import {expect, test} from 'vitest'

import {type Group, clustered} from './clusters.ts'

const group = (metric: string, shared: Record<string, string>): Group => ({metric, direction: 'rose', score: 1, series: 1, shared, strongest: {labels: shared, isRate: false}})

test('metrics stand together by the labels that many share, not by their own', () => {
  const db = {job: 'node', instance: 'db-7'}
  const found = clustered([group('cpu', {...db, mode: 'user'}), group('errors', {version: '2'}), group('disk', {...db, device: 'a'}), group('load', db), group('other', {})])
  expect(found.map(({labels, groups}) => [labels, groups.map(({metric}) => metric)])).toEqual([[db, ['cpu', 'disk', 'load']], [{version: '2'}, ['errors']], [{}, ['other']]])
})
