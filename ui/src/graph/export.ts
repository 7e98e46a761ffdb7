// Exports: the API's numbers as CSV, the graph as PNG.
import {type Labels, seriesName} from '../parts/labels.ts'
import type {GraphData} from './graph.tsx'
import {timesOf} from './matrix.ts'

function cell(text: string): string {
  return /[",\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text
}

/** As the API writes it. */
function numberText(value: number | null): string {
  return value === null ? '' : Number.isFinite(value) || Number.isNaN(value) ? String(value) : value > 0 ? '+Inf' : '-Inf'
}

/** One row a time, one column a series. */
export function csvOfGraph({answers, grid}: Pick<GraphData, 'answers' | 'grid'>): string {
  const all = answers.flat().filter(series => series.values.length)
  const rows = timesOf(grid).map((time, at) => [new Date(time * 1000).toISOString(), ...all.map(({values}) => numberText(values[at]))])
  return [['time', ...all.map(series => seriesName(series.metric))], ...rows].map(row => row.map(cell).join(',')).join('\n') + '\n'
}

/** One row a series, one column a label. */
export function csvOfTable(samples: {metric: Labels, value: [number, string]}[]): string {
  const names = [...new Set(samples.flatMap(sample => Object.keys(sample.metric)))].sort()
  const rows = samples.map(({metric, value}) => [...names.map(name => metric[name] ?? ''), value[1]])
  return [[...names, 'value'], ...rows].map(row => row.map(cell).join(',')).join('\n') + '\n'
}

export function save(name: string, content: Blob): void {
  const link = document.createElement('a')
  link.href = URL.createObjectURL(content)
  link.download = name
  link.click()
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000)
}

/** The drawn graph with its title, range and the legend's first lines. */
export async function picture(graph: HTMLElement, title: string, range: string): Promise<Blob> {
  const chart = graph.querySelector<HTMLCanvasElement>('.chart .uplot canvas:not(.overlay)')
  if (!chart) throw new Error('There is no graph to save.')
  const style = getComputedStyle(graph)
  const ratio = devicePixelRatio
  const rows = [...graph.querySelectorAll<HTMLElement>('.legend tbody tr:not(.off)')].slice(0, 16)
  const canvas = document.createElement('canvas')
  const line = 18 * ratio
  canvas.width = chart.width + 24 * ratio
  canvas.height = chart.height + line * (rows.length + 3)
  const context = canvas.getContext('2d')!
  context.fillStyle = style.backgroundColor === 'rgba(0, 0, 0, 0)' ? getComputedStyle(document.body).backgroundColor : style.backgroundColor
  context.fillRect(0, 0, canvas.width, canvas.height)
  const write = (text: string, x: number, y: number, font = '400 12px system-ui') => {
    context.font = font.replace('12px', `${12 * ratio}px`)
    context.fillText(text, x * ratio, y)
  }
  context.fillStyle = style.color
  write(title, 12, line, '600 12px system-ui')
  write(range, 12, line * 1.9)
  context.drawImage(chart, 12 * ratio, line * 2.3)
  rows.forEach((row, at) => {
    const y = chart.height + line * (at + 3.1)
    context.fillStyle = row.querySelector('line')?.getAttribute('stroke') ?? style.color
    context.fillRect(12 * ratio, y - 8 * ratio, 14 * ratio, 4 * ratio)
    context.fillStyle = style.color
    const name = [...row.querySelectorAll('th .mono, th .label')].map(part => part.textContent).filter(text => text).join(' ')
    write(`${name || title}   ${row.querySelector('td')?.textContent ?? ''}`, 32, y)
  })
  return new Promise((resolve, reject) => canvas.toBlob(blob => blob ? resolve(blob) : reject(new Error('The browser made no picture.'))))
}
