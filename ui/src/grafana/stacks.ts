// How high each line is drawn: mirrored, constant, stacked or in percent. Legends and tips show the values themselves.
import type {Line} from './picture.ts'

/** Null in a gap; undefined at a time that only other lines have. */
export type Column = (number | null | undefined)[]

/** Lines share an axis when they have the same unit and side. */
export const scaleOf = ({field: {config: {unit, custom}}}: Line) => custom?.stacking?.mode === 'percent' ? 'share' : `y ${unit ?? ''} ${custom?.axisPlacement === 'right'}`

/** `columns` are the lines' values at common times. `below` is the index of the line that each lies on, or -1. */
export function heightsOf(lines: Line[], columns: Column[]): {heights: Column[], below: number[]} {
  const stacks = new Map<string, number[]>()
  const heights = lines.map((line, at) => {
    const {transform, stacking, drawStyle} = line.field.config.custom ?? {}
    const first = columns[at].find(value => typeof value === 'number')
    const column = columns[at].map(value => transform === 'constant' ? first : transform === 'negative-Y' && value ? -value : value)
    const key = `${scaleOf(line)} ${stacking?.group ?? 'A'} ${drawStyle} ${(column.find(value => value) ?? 0) < 0}`
    if (['normal', 'percent'].includes(stacking?.mode)) stacks.set(key, [...stacks.get(key) ?? [], at])
    return column
  })
  const below = lines.map(() => -1)
  for (const stack of stacks.values()) {
    stack.forEach((line, place) => { below[line] = stack[place - 1] ?? -1 })
    for (let at = 0; at < heights[0].length; at++) {
      if (stack.every(line => typeof heights[line][at] !== 'number')) continue
      const total = scaleOf(lines[stack[0]]) === 'share' ? Math.abs(stack.reduce((sum, line) => sum + (heights[line][at] ?? 0), 0)) || 1 : 1
      let sum = 0
      for (const line of stack) heights[line][at] = (sum += heights[line][at] ?? 0) / total
    }
  }
  return {heights, below}
}
