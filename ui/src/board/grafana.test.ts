// Grafana's own library is the judge of calculations and value mappings.
import {createRequire} from 'node:module'

import {expect, test} from 'vitest'

import {PLAIN} from '../parts/unit.ts'
import {shown} from './field.ts'
import {reduce} from './reduce.ts'

// Only its CommonJS form loads without a bundler.

const {FieldType, createTheme, getDisplayProcessor, reduceField} = createRequire(import.meta.url)('@grafana/data')

// Node 20 has none, and the library asks it for the language.
globalThis.navigator ??= {language: 'en-US', languages: ['en-US']} as never

const fieldOf = (values: number[], config = {}) => ({name: 'Value', type: FieldType.number, values, config})

test('calculations give what Grafana gives', () => {
  const names = 'lastNotNull last firstNotNull first min max sum mean count range diff diffperc delta step logmin median variance stdDev changeCount distinctCount p1 p50 p95 p99'
  let seed = 7
  const random = (below: number) => (seed = seed * 16807 % 2147483647) % below
  for (let round = 0; round < 300; round++) {
    const values = Array.from({length: 2 + random(12)}, () => 1 + random(9))
    for (const name of names.split(' ')) {
      const expected = reduceField({field: fieldOf([...values]), reducers: [name]})[name] as number
      expect(reduce(name, values), `${name} of ${values}`).toBeCloseTo(expected, 9)
    }
  }
})

test('value mappings give what Grafana gives', () => {
  const mappings = [
    {type: 'value', options: {0: {text: 'down'}, 1: {text: 'up'}}}, {type: 'range', options: {from: 1, to: 5, result: {text: 'few'}}},
    {type: 'range', options: {from: 100, to: null, result: {text: 'many'}}}, {type: 'special', options: {match: 'null+nan', result: {text: 'none'}}},
  ]
  const display = getDisplayProcessor({field: fieldOf([], {mappings}), theme: createTheme()})
  for (const value of [0, 1, 1.5, 5, 6, 100, 1e9, -3, NaN, null]) expect(shown({mappings}, value, PLAIN).text, String(value)).toBe(display(value).text)
})
