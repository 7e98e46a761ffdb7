import {expect, test} from 'vitest'

import {valueText} from '../parts/unit.ts'
import {measureOf} from './measure.ts'

test.each([
  ['node_memory_MemFree_bytes', 'B', false],
  ['rate(node_network_receive_bytes_total[5m])', 'B', true],
  ['sum by (job) (rate(http_requests_total[5m]))', '', true],
  ['histogram_quantile(0.9, sum by (le) (rate(http_request_duration_seconds_bucket[5m])))', 's', false],
  ['sum(rate(x_seconds_sum[5m])) / sum(rate(x_seconds_count[5m]))', 's', false],
  ['sum(rate(errors_total[5m])) / sum(rate(requests_total[5m]))', '%', false],
  ['(node_filesystem_avail_bytes / node_filesystem_size_bytes)', '%', false],
  ['count(node_memory_MemFree_bytes)', '', false],
  ['histogram_count(rate(x_seconds[5m]))', '', true],
  ['topk(5, node_memory_MemFree_bytes{a="/"}) > 5', 'B', false],
  ['process_start_time_seconds', 'time', false],
  ['node_load1', '', false],
  ['1 - a_bytes / b_bytes', '%', false],
  ['100 * (1 - a_bytes / b_bytes)', '', false],
  ['(a_bytes / b_bytes) * 100', '', false],
  ['a_bytes / b_bytes * 100', '', false],
  ['a_bytes * 100 / b_bytes', '', false],
  ['a_bytes / b_bytes > 0.9', '%', false],
  ['a_bytes > bool 5', '', false],
  ['a_bytes * 1e-3', '', false],
  ['a_bytes * -1', '', false],
  ['a_bytes offset -5m', 'B', false],
  ['a_bytes * on (instance) group_left (name) b_info', 'B', false],
  ['a_bytes / b_bytes * c_bytes', 'B', false],
  ['a_bytes / b_bytes or vector(0)', '%', false],
  ['rate(requests_total[5m]) * 60', '', false],
  ['rate(batch_rows_sum[5m]) / rate(batch_rows_count[5m])', '', false],
  ['sum(rate(x_seconds_bucket{le="0.3"}[5m])) / sum(rate(x_seconds_count[5m]))', '%', false],
  ['increase(x_seconds_bucket{le="0.3"}[5m])', '', false],
  ['histogram_fraction(0, 0.3, rate(x_seconds[5m]))', '%', false],
  ['a_bytes / (1024 * 1024)', '', false],
  ['a_bytes / 1024^3', '', false],
  ['present_over_time(a_bytes[1h])', '', false],
  ['hour(process_start_time_seconds)', '', false],
  ['expiry_timestamp_seconds - time()', 's', false],
  ['time() - process_start_time_seconds', 's', false],
  ['(expiry_timestamp_seconds - time()) / 86400', '', false],
])('%s', (query, unit, isRate) => {
  expect(measureOf(query)).toEqual({unit, isRate})
})

test('the answer corrects what the names suggest', () => {
  const answer = (...values: (number | null)[]) => [{metric: {}, values}]
  expect(measureOf('node_load1 / count(node_cpu_seconds_total)', answer(0.5, null, 7.2)).unit).toBe('')
  expect(measureOf('a_bytes / b_bytes', answer(0.5, null, 1, Infinity)).unit).toBe('%')
  expect(measureOf('probe_dns_lookup_time_seconds', answer(0.012)).unit).toBe('s')
  expect(measureOf('process_start_time_seconds', answer(0, 1.8e9)).unit).toBe('time')
  expect(measureOf('sum by (le) (rate(x_seconds_bucket[5m]))', ['1', '2', '+Inf'].map(le => ({metric: {le}, values: [1]}))).unit).toBe('s')
})

test.each([
  [1510, {unit: '', isRate: true}, '1.51k/s'],
  [0.0123, {unit: 's', isRate: false}, '12.3 ms'],
  [90, {unit: 's', isRate: false}, '90 s'],
  [1536, {unit: 'B', isRate: false}, '1.5 KiB'],
  [0.5, {unit: '%', isRate: false}, '50 %'],
  [9999, {unit: '', isRate: false}, '9999'],
  [0, {unit: 'B', isRate: true}, '0 B/s'],
  [null, {unit: '', isRate: false}, '–'],
  [Infinity, {unit: 's', isRate: false}, '+Inf'],
  [1234567, {unit: '', isRate: false}, '1.235M'],
] as const)('%s in %o', (value, measure, text) => {
  expect(valueText(value, measure)).toBe(text)
})
