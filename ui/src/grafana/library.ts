// Grafana's own library, @grafana/data, set up as Grafana's application sets it up. It computes every name, number, unit and colour of a
// dashboard: 250 units, 30 transformations and 120 calculations would otherwise have to be written again and kept equal. ../../slim.ts keeps it small.
import {
  type DataFrame, type DataTransformerConfig, type Field, type FieldConfigSource, type GrafanaTheme2, type InterpolateFunction, FieldConfigOptionsRegistry, FieldType,
  applyFieldOverrides, createTheme, displayNameOverrideProcessor, formatLabels, formattedValueToString, getFieldDisplayName, getFrameDisplayName,
  identityOverrideProcessor, numberOverrideProcessor, standardTransformers, standardTransformersRegistry, thresholdsOverrideProcessor, transformDataFrame,
} from '@grafana/data'

import {type Variable, named, plainly} from '../board/fill.ts'

/** What a picture depends on beside the panel and its answers. */
export interface Setting {variables: Variable[], isDark: boolean, isUtc: boolean}

const themes: GrafanaTheme2[] = []
export const themeOf = ({isDark}: Setting) => themes[Number(isDark)] ??= createTheme({colors: {mode: isDark ? 'dark' : 'light'}})
export const zoneOf = ({isUtc}: Setting) => isUtc ? 'utc' : 'browser'

/** The settings of kinds of panels that the page follows. */
const CUSTOM = [
  'hidden', 'hideFrom', 'hideFrom.viz', 'cellOptions', 'displayMode', 'footer', 'transform', 'stacking', 'drawStyle', 'fillOpacity', 'lineWidth', 'lineStyle',
  'lineInterpolation', 'showPoints', 'spanNulls', 'axisPlacement', 'axisSoftMin', 'axisSoftMax', 'scaleDistribution', 'thresholdsStyle',
]

const property = (id: string, process: unknown = identityOverrideProcessor, shouldApply = (_: Field) => true) =>
  ({id, name: id, path: id.replace('custom.', ''), isCustom: id.startsWith('custom.'), process, shouldApply, settings: {expandTemplateVars: true}})

const properties = new FieldConfigOptionsRegistry(() => [
  ...['unit', 'noValue', 'color', 'mappings', 'fieldMinMax', ...CUSTOM.map(name => `custom.${name}`)].map(id => property(id)),
  ...['min', 'max', 'decimals'].map(id => property(id, numberOverrideProcessor, ({type}) => type === FieldType.number)),
  property('displayName', displayNameOverrideProcessor), property('thresholds', thresholdsOverrideProcessor),
] as never)

/** Nested tables are not drawn. */
const TRANSFORMERS = [...new Set(Object.values(standardTransformers))].filter(({id}) => id !== 'groupToNestedTable')
standardTransformersRegistry.setInit(() => TRANSFORMERS.map(transformer => ({id: transformer.id, name: transformer.id, aliasIds: transformer.aliasIds, transformation: async () => transformer})) as never)

/** Others are a part of Grafana's application, not of its library. */
export const isKnownTransformation = (id: string) => standardTransformersRegistry.getIfExists(id) !== undefined

export function transformed(frames: DataFrame[], transformations: DataTransformerConfig[], {variables}: Setting): Promise<DataFrame[]> {
  const interpolate = (text: string) => plainly(text, variables)
  return new Promise((next, error) => transformDataFrame(transformations, frames, {interpolate}).subscribe({next, error}))
}

/** Fills in variables and `${__field.…}`, `${__series.…}` and `${__data.fields.…}` of a name. */
export const interpolation = ({variables}: Setting): InterpolateFunction => (text, scoped) => {
  const {field, frame, data, frameIndex, rowIndex = 0} = scoped?.__dataContext?.value ?? {}
  return named(text, variables).replace(/\$\{__(field|series|data)([.[][^}:]*)(?::\w+)?\}/g, (whole, root: string, path: string) => {
    if (!field || !frame) return whole
    const [first, second] = [...path.matchAll(/\["(.*?)"\]|\['(.*?)'\]|([^.[\]]+)/g)].map(match => match[1] ?? match[2] ?? match[3])
    if (root === 'series') return first === 'refId' ? frame.refId ?? '' : getFrameDisplayName(frame, frameIndex)
    if (root === 'data') {
      const other = frame.fields[Number(second)] ?? frame.fields.find(other => other.name === second)
      return other?.display ? textOf(other, other.values[rowIndex]) : String(other?.values[rowIndex] ?? '')
    }
    if (first === 'labels') return second ? field.labels?.[second] ?? '' : formatLabels(field.labels ?? {})
    return first === 'name' ? field.name : first === 'displayName' ? getFieldDisplayName(field, frame, data) : ''
  })
}

/** Each field with its settings and its `display`. */
export function configured(data: DataFrame[], fieldConfig: FieldConfigSource, setting: Setting): DataFrame[] {
  return applyFieldOverrides({data, fieldConfig, fieldConfigRegistry: properties, replaceVariables: interpolation(setting), theme: themeOf(setting), timeZone: zoneOf(setting)})
}

export const textOf = (field: Field, value: unknown) => formattedValueToString(field.display!(value))
