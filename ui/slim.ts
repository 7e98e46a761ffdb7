// Dashboards are computed by Grafana's own library, @grafana/data (Apache-2.0). As it is published, the part that they need has 167 kB packed.
// This plugin leaves out what no number depends on. `make dashboards` compares the result with the library as published.
import type {Plugin} from 'vite'

const PREFIX = '\0slim:'

/** What the library gets in place of a module that it imports. */
const INSTEAD: [RegExp, string][] = [
  // Names in English.
  [/^@grafana\/i18n$/, 'export const t = (_, text) => text'],
  // Only UTC and the browser's zone are used, and moment knows both.
  [/^moment-timezone$/, `import moment from 'moment'; export default moment; export const tz = moment.tz = {zone: () => null}`],
  // Nested tables are not drawn.
  [/\/groupToNestedTable\.mjs$/, `export const groupToNestedTable = {id: 'groupToNestedTable'}`],
  // Hooks for Grafana's own components.
  [/^react(-use)?$/, 'export const createContext = () => null, useContext = null, useMemo = null, useRef = null, usePrevious = null'],
  // Schemas that check themes. Only the built-in themes are used.
  [/^zod$/, `const any = new Proxy(() => {}, {get: () => any, apply: () => any})
    export {any as int, any as object, any as array, any as string, any as number, any as boolean, any as literal, any as enum, any as union, any as record}`],
  // Data links, which the page does not show.
  [/\/utils\/location\.mjs$/, 'export const locationUtil = null'],
  [/\/utils\/dataLinks\.mjs$/, 'export const mapInternalLinkToExplore = null'],
]

/** Of a theme only the colours are used. */
const THEME = `import {createColors} from './createColors.mjs'
  import {createVisualizationColors} from './createVisualizationColors.mjs'
  export const NewThemeOptionsSchema = null
  export function createTheme(options) {
    const colors = createColors(options?.colors ?? {})
    return {colors, isDark: colors.mode === 'dark', visualization: createVisualizationColors(colors), components: {panel: {background: colors.background.primary}}}
  }`

/** The modules whose imports are replaced. The index is not among them: it must find all names that it passes on. */
const USERS = /@grafana\/data\/dist\/esm\/(field|themes|valueFormats|datetime|transformations)\//

export function slim(): Plugin {
  return {
    name: 'slim-grafana',
    apply: 'build',
    enforce: 'pre',
    resolveId(source, importer = '') {
      const at = USERS.test(importer) ? INSTEAD.findIndex(([pattern]) => pattern.test(source)) : -1
      return at < 0 ? null : `${PREFIX}${at}`
    },
    load: {filter: {id: /^\0slim:/}, handler: id => INSTEAD[Number(id.slice(PREFIX.length))][1]},
    transform: {
      filter: {id: /@grafana\/data\/dist\/esm\//},
      handler: (code, id) => (id.endsWith('/createTheme.mjs') ? THEME : code)
        // The same functions as lodash's, but smaller.
        .replace(/^import \{ ([\w, ]+) \} from 'lodash';$/m, (_, names: string) => names.split(', ').map(name => `import ${name} from 'es-toolkit/compat/${name}';`).join(''))
        // Texts of Grafana's editors. Units are found by their id.
        .replace(/^\s*description: "[^"\n]*",$/gm, '')
        .replace(/\bt\(\s*"grafana-data\.valueFormats\.[^"]*",\s*"(?:[^"\\]|\\.)*"\s*\)/g, '""'),
    },
  }
}
