import {expect, test, vi} from 'vitest'

import {placeOf} from './links.ts'

vi.mock('../address.ts', () => ({to: (page: string, changes: object) => ({page, ...changes})}))

test("Alertmanager's links keep their receiver and their silence", () => {
  expect(placeOf('#/alerts?receiver=team+a%2Fdb&filter=%7Ba%3D%22b%22%7D')).toEqual({page: 'alerts', f: ['a="b"'], receiver: 'team a/db'})
  for (const link of ['#/silences/4f-1a', '#/silences/4f-1a/edit']) expect(placeOf(link)).toMatchObject({tab: 'silences', id: '4f-1a'})
  expect(placeOf(String.raw`#/alerts?filter={a=~"b\.c"}`)).toMatchObject({f: [String.raw`a=~"b\\.c"`]})
  expect(placeOf('#/silences')).toMatchObject({tab: 'silences', id: null})
  expect(placeOf('#/silences/new?filter={a="b"}')).toMatchObject({silence: 'a="b"'})
})
