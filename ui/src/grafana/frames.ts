// Answers as the data frames that Grafana's data source for Prometheus makes of them: transformations and overrides find fields by these names.
// Source: https://grafana.com/docs/grafana/latest/datasources/prometheus/query-editor/, and `make dashboards`, which compares with @grafana/prometheus.
import {type DataFrame, type Field, DataFrameType, FieldType, findCommonLabels, getFieldDisplayName} from '@grafana/data'

import type {Answers} from '../board/answers.ts'
import {type Variable, plainly} from '../board/fill.ts'
import {type Query, legendOf} from '../board/model.ts'
import {type Grid, type Series, toNumber} from '../graph/matrix.ts'
import type {Labels} from '../parts/labels.ts'

const AUTOMATIC = '__auto'

const fieldOf = (name: string, type: FieldType, values: unknown[], config = {}): Field => ({name, type, values, config})

/** Empty where the labels name the series. */
function nameOf(labels: Labels, legend: string, expr: string): string {
  const {__name__ = '', ...rest} = labels
  const pairs = Object.keys(rest).sort().map(name => `${name}=${JSON.stringify(rest[name])}`)
  if (legend && legend !== AUTOMATIC) return legendOf(legend, labels)
  if (!__name__ && !pairs.length) return expr
  return legend ? '' : pairs.length ? `${__name__}{${pairs.join(', ')}}` : __name__
}

/** Steps without a sample are left out. */
function seriesFrame({metric, values}: Series, {start, step}: Grid, refId: string, name: string): DataFrame {
  const times = values.flatMap((value, at) => value === null ? [] : [Math.round((start + at * step) * 1000)])
  const value = fieldOf(metric.__name__ ?? 'Value', FieldType.number, values.filter(value => value !== null), name ? {displayNameFromDS: name} : {})
  return {
    refId, length: times.length, meta: {type: DataFrameType.TimeSeriesMulti},
    fields: [fieldOf('Time', FieldType.time, times, {interval: step * 1000}), {...value, labels: {...metric}}],
  }
}

/** A row for each sample, by time; a column for each label. */
function tableFrame(frames: DataFrame[], refId: string, valueName: string): DataFrame {
  const names = [...new Set(frames.flatMap(({fields}) => Object.keys(fields[1]?.labels ?? {}).sort()))]
  const rows = frames.flatMap(({fields: [times, value]}) => times?.values.map((time, at) => ({time, labels: value.labels!, value: value.values[at]})) ?? [])
    .sort((one, other) => one.time - other.time)
  return {refId, length: rows.length, fields: [
    fieldOf('Time', FieldType.time, rows.map(({time}) => time), {...frames[0].fields[0]?.config}),
    ...names.map(name => fieldOf(name, FieldType.string, rows.map(({labels}) => labels[name] ?? ''))),
    fieldOf(valueName, FieldType.number, rows.map(({value}) => value)),
  ]}
}

/** A frame for each histogram, with a field for each bucket that counts only what the bucket below it does not. */
function bucketFrames(frames: DataFrame[]): DataFrame[] {
  const histograms = new Map<string, DataFrame[]>()
  for (const frame of frames.filter(({length}) => length)) {
    const key = JSON.stringify({...frame.fields[1].labels, le: ''})
    histograms.set(key, [...histograms.get(key) ?? [], frame])
  }
  const boundOf = ({fields: [, {labels, config, name}]}: DataFrame) => labels!.le ?? config.displayNameFromDS ?? name
  return [...histograms.values()].map(all => {
    const buckets = all.toSorted((one, other) => toNumber(boundOf(one)) - toNumber(boundOf(other)))
    const [times] = buckets[0].fields
    const counts = buckets.map(({fields: [times, {values}]}) => new Map<number, number>(times.values.map((time, at) => [time, values[at]])))
    const own = (bucket: number, time: number) => {
      const count = (counts[bucket].get(time) ?? NaN) - (counts[bucket - 1]?.get(time) || 0)
      return bucket > 0 && count < 1e-9 ? 0 : count
    }
    return {...buckets[0], meta: {type: DataFrameType.HeatmapRows}, fields: [times, ...buckets.map((frame, bucket) =>
      ({...frame.fields[1], name: boundOf(frame), config: {displayNameFromDS: boundOf(frame)}, values: times.values.map(time => own(bucket, time))}))]}
  })
}

/** A query without series gives one frame without fields. */
export function framesOf(queries: Query[], answered: Answers, variables: Variable[]): DataFrame[] {
  const byQuery = queries.map(({refId, legend}, at): DataFrame[] => {
    const filledLegend = plainly(legend, variables)
    const frames = answered.series[at].filter(({histograms}) => !histograms)
      .map(series => seriesFrame(series, answered.grids[at], refId, nameOf(series.metric, filledLegend, answered.queries[at])))
    return frames.length ? frames : [{refId, length: 0, fields: []}]
  })
  // An automatic legend leaves out the labels that all series of its query share.
  const all = byQuery.flat()
  for (const frames of byQuery.filter((_, at) => queries[at].legend === AUTOMATIC)) {
    const ofMetrics = frames.filter(({fields}) => fields[1]?.labels!.__name__)
    const common = frames.length > 1 ? findCommonLabels(ofMetrics.map(({fields}) => fields[1].labels!)) : {}
    for (const frame of ofMetrics) frame.fields[1].config.displayNameFromDS = getFieldDisplayName({...frame.fields[1], name: 'Value'}, frame, all, common)
  }
  const inFormat = (isWanted: (format: string) => boolean) => byQuery.filter((_, at) => isWanted(queries[at].format))
  const tables = inFormat(format => format === 'table')
  return [
    ...inFormat(format => format !== 'table' && format !== 'heatmap').flat(),
    ...tables.map(frames => tables.length === 1 && !frames[0].length ? frames[0] : tableFrame(frames, frames[0].refId!, tables.length > 1 ? `Value #${frames[0].refId}` : 'Value')),
    ...inFormat(format => format === 'heatmap').flatMap(bucketFrames),
  ]
}
