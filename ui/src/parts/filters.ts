// Filters stay: what was chosen anywhere narrows every page until it is removed.
import {computed} from '@preact/signals'

import {change, params} from '../address.ts'
import {type Labels, matcher, patternOf, unquote} from './labels.ts'

/** As text, so that nothing is rendered again when another parameter changes. */
const listed = computed(() => JSON.stringify(params.value.getAll('f')))

/** Each as in a selector: `instance="api-7"`. */
export const filters = computed((): string[] => JSON.parse(listed.value))

/** For every call that reads samples. */
export const extraFilters = computed(() => filters.value.length ? {'extra_filters[]': `{${filters.value.join(',')}}`} : {})

export function addFilter(name: string, value: string): void {
  const filter = matcher(name, value)
  const others = filters.value.filter(other => !other.startsWith(`${filter.slice(0, filter.indexOf('='))}=`))
  change({f: [...others, filter]})
}

export function removeFilter(filter: string): void {
  change({f: filters.value.filter(other => other !== filter)})
}

/** Whether labels that the page has already pass. Filters that people write into the address may use the other operators; one that cannot be read hides nothing. */
export function passes(labels: Labels): boolean {
  return filters.value.every(filter => {
    const match = /^"?(.*?)"?(=~|!~|!=|=)(".*")$/.exec(filter)
    if (!match) return true
    const [, name, operator, quoted] = match
    const value = labels[name] ?? ''
    try {
      return (operator.endsWith('~') ? patternOf(unquote(quoted)).test(value) : value === unquote(quoted)) === operator.startsWith('=')
    } catch {
      return true
    }
  })
}
