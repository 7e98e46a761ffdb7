// What needs the tree of a query: its selectors, its parts, and the same query by the values of a label.
import type {SyntaxNode} from '@lezer/common'
import {parser} from '@prometheus-io/lezer-promql'

export interface Part {
  text: string
  kind: string
  children: Part[]
}

/** Wrappers that are no part of their own. */
const EXPRESSIONS = ['AggregateExpr', 'BinaryExpr', 'FunctionCall', 'MatrixSelector', 'ParenExpr', 'SubqueryExpr', 'UnaryExpr',
  'VectorSelector', 'OffsetExpr', 'StepInvariantExpr', 'NumberDurationLiteral', 'StringLiteral', 'AnchoredExpr', 'SmoothedExpr']

function children(node: SyntaxNode): SyntaxNode[] {
  const found = []
  for (let child = node.firstChild; child; child = child.nextSibling) found.push(child)
  return found
}

function expressions(node: SyntaxNode): SyntaxNode[] {
  return children(node).flatMap(child => EXPRESSIONS.includes(child.name) ? [child]
    : child.name === 'FunctionCallBody' ? expressions(child) : [])
}

class Query {
  readonly top: SyntaxNode | null

  constructor(readonly text: string) {
    this.top = expressions(parser.parse(text).topNode)[0] ?? null
  }

  slice(node: SyntaxNode): string {
    return this.text.slice(node.from, node.to)
  }

  part(node: SyntaxNode): Part {
    const inner = expressions(node)
    if (node.name === 'ParenExpr' && inner.length === 1) return this.part(inner[0])
    // The parts of a selector are not listed.
    const leaves = ['VectorSelector', 'MatrixSelector', 'NumberDurationLiteral', 'StringLiteral']
    return {text: this.slice(node), kind: node.name, children: leaves.includes(node.name) ? [] : inner.map(one => this.part(one))}
  }

  /** By the values of a label, so that the values add up to the whole; null when they cannot. */
  shares(node: SyntaxNode, label: string): string | null {
    const inner = expressions(node)
    const sum = (text: string) => `sum by (${label}) (${text})`
    switch (node.name) {
      case 'ParenExpr': return this.shares(inner[0], label)
      case 'VectorSelector': case 'OffsetExpr': case 'StepInvariantExpr': return sum(this.slice(node))
      case 'FunctionCall': return /^(i?rate|increase|i?delta|(sum|count|avg|last|min|max)_over_time)\b/.test(this.slice(node)) ? sum(this.slice(node)) : null
      case 'AggregateExpr': {
        const operator = this.operator(node)
        if (['topk', 'bottomk'].includes(operator)) return this.shares(inner[inner.length - 1], label)
        return ['sum', 'count'].includes(operator) ? this.regrouped(node, [label]) : null
      }
      case 'BinaryExpr': return this.sharesOfBinary(node, inner, label)
      default: return null
    }
  }

  private sharesOfBinary(node: SyntaxNode, [left, right]: SyntaxNode[], label: string): string | null {
    const operator = children(node).map(child => child.name).find(name => ['Mul', 'Div'].includes(name))
    if (!operator || !right) return null
    if (right.name === 'NumberDurationLiteral') return this.joined(this.shares(left, label), operator, this.slice(right))
    if (left.name === 'NumberDurationLiteral') return operator === 'Mul' ? this.joined(this.shares(right, label), operator, this.slice(left)) : null
    const all = this.shares(right, '')
    return operator === 'Div' && all ? this.joined(this.shares(left, label), 'Div', `on () group_left () (${all})`) : null
  }

  private joined(left: string | null, operator: string, right: string): string | null {
    return left && `(${left}) ${operator === 'Mul' ? '*' : '/'} ${right}`
  }

  /** The same query with its outermost aggregations by a label, whatever they are. */
  grouped(node: SyntaxNode, label: string): string {
    if (node.name === 'AggregateExpr') return this.regrouped(node, [label])
    const inner = expressions(node)
    if (!inner.length || node.name === 'MatrixSelector') return this.slice(node)
    let text = ''
    let from = node.from
    for (const child of inner) {
      text += this.text.slice(from, child.from) + this.grouped(child, label)
      from = child.to
    }
    return text + this.text.slice(from, node.to)
  }

  private operator(node: SyntaxNode): string {
    return this.slice(node.getChild('AggregateOp')!).toLowerCase()
  }

  private regrouped(node: SyntaxNode, labels: string[]): string {
    const modifier = node.getChild('AggregateModifier')
    // A classic histogram needs its label `le`.
    const isHistogram = modifier?.getChild('By') && /\ble\b/.test(this.slice(modifier))
    const names = [...(isHistogram ? ['le'] : []), ...labels].filter(name => name)
    return `${this.operator(node)} by (${names.join(', ')}) ${this.slice(node.getChild('FunctionCallBody')!)}`
  }
}

export function parts(text: string): Part | null {
  const query = new Query(text)
  return query.top && query.part(query.top)
}

/** `up == 0` as what is measured and what it is compared with; null when the query ends in no comparison with a number. */
export function threshold(text: string): {query: string, value: number} | null {
  const query = new Query(text)
  let node = query.top
  while (node?.name === 'ParenExpr') node = expressions(node)[0]
  if (node?.name !== 'BinaryExpr' || !children(node).some(child => ['Eql', 'Gte', 'Gtr', 'Lte', 'Lss', 'Neq'].includes(child.name))) return null
  const [left, right] = expressions(node)
  const value = Number(query.slice(right))
  return right.name === 'NumberDurationLiteral' && !Number.isNaN(value) ? {query: query.slice(left), value} : null
}

export function selectors(text: string): string[] {
  const found: string[] = []
  parser.parse(text).iterate({enter: node => { if (node.name === 'VectorSelector') found.push(text.slice(node.from, node.to)) }})
  return [...new Set(found)]
}

/** A query by the values of a label, and whether these values add up to the whole. */
export function byLabel(text: string, label: string): {text: string, addsUp: boolean} | null {
  const query = new Query(text)
  if (!query.top) return null
  const shares = query.shares(query.top, label)
  if (shares) return {text: shares, addsUp: true}
  const grouped = query.grouped(query.top, label)
  return grouped === text ? null : {text: grouped, addsUp: false}
}

/** A selector with more conditions. */
export function narrowed(selector: string, conditions: string[]): string {
  if (!conditions.length) return selector
  if (!selector.trimEnd().endsWith('}')) return `${selector}{${conditions.join(',')}}`
  const inside = selector.trimEnd().slice(0, -1).trimEnd()
  return `${inside}${/[{,]$/.test(inside) ? '' : ','}${conditions.join(',')}}`
}
