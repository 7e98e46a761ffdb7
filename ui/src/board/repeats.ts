// Rows and panels that are drawn once for each value of a variable.
import {type Variable, named, valuesOf} from './fill.ts'
import type {Panel, Section} from './model.ts'

/** Of one row or panel. Each copy asks by itself. */
export const COPIES_MAX = 200

export interface ShownPanel {panel: Panel, variables: Variable[]}
export interface ShownSection {title: string, isOpen: boolean, panels: ShownPanel[]}

/** The variables as each copy sees them. */
function copies(name: string | null | undefined, variables: Variable[]): Variable[][] {
  const repeated = variables.find(variable => variable.name === name)
  const values = repeated ? valuesOf(repeated).slice(0, COPIES_MAX) : []
  return values.length ? values.map(value => variables.map(variable => variable === repeated ? {...variable, chosen: [value]} : variable)) : [variables]
}

/** Copies stand side by side over the whole width, or below each other; every panel then moves up as far as it can. */
function laidOut(panels: Panel[], variables: Variable[]): ShownPanel[] {
  const bottoms = new Array<number>(24).fill(0)
  return panels.toSorted((one, other) => one.y - other.y || one.x - other.x).flatMap(panel => {
    const all = copies(panel.repeat?.variable, variables)
    const isAcross = panel.repeat !== null && panel.repeat.perRow > 1 && all[0] !== variables
    const perRow = Math.min(all.length, panel.repeat?.perRow ?? 1, 24)
    const width = isAcross ? Math.floor(24 / perRow) : Math.min(24, Math.max(1, panel.width))
    return all.map((own, at) => {
      const x = isAcross ? at % perRow * width : Math.min(panel.x, 24 - width)
      const y = Math.max(0, ...bottoms.slice(x, x + width))
      bottoms.fill(y + panel.height, x, x + width)
      return {panel: {...panel, x, y, width}, variables: own}
    })
  })
}

export function repeated(sections: Section[], variables: Variable[]): ShownSection[] {
  return sections.flatMap(({title, isOpen, repeat, panels}) => copies(repeat, variables).map(own => ({title: named(title, own), isOpen, panels: laidOut(panels, own)})))
}
