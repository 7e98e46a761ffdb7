// Small pieces that all pages are made of.
import type {ButtonHTMLAttributes, ComponentChildren} from 'preact'
import {useLayoutEffect, useRef} from 'preact/hooks'

import {addFilter} from './filters.ts'
import {type Labels, matcher} from './labels.ts'

export type State = 'ok' | 'warning' | 'critical' | 'unknown'

const MARKS: Record<State, string> = {ok: '●', warning: '▲', critical: '■', unknown: '◌'}

/** Never colour alone: a mark of its own shape, and a word. */
export function Status({state, children}: {state: State, children: ComponentChildren}) {
  return <span class={`status ${state}`}><span aria-hidden="true">{MARKS[state]}</span> {children}</span>
}

/** What happened, what it means, what to do. */
export function Notice({state = 'unknown', children}: {state?: State, children: ComponentChildren}) {
  return <p class={`notice ${state}`} role={state === 'critical' ? 'alert' : 'status'}>
    <span aria-hidden="true">{MARKS[state]}</span> <span>{children}</span>
  </p>
}

interface ButtonProps extends Omit<ButtonHTMLAttributes<HTMLButtonElement>, 'title' | 'type'> {
  /** Why it is disabled. */
  off?: string | null
  title?: string
  pressed?: boolean
  type?: 'button' | 'submit'
}

export function Button({off, title, pressed, children, type = 'button', ...rest}: ButtonProps) {
  return <button {...rest} type={type} disabled={!!off} title={off ?? title} aria-pressed={pressed}>
    {children}{off && <span class="hidden"> ({off})</span>}
  </button>
}

/** A label that narrows everything when it is clicked. */
export function Label({name, value, isShort}: {name: string, value: string, isShort?: boolean}) {
  return <button type="button" class="label" title={`Show only ${matcher(name, value)}`} onClick={() => addFilter(name, value)}>
    {isShort ? value || '""' : matcher(name, value)}</button>
}

export function LabelList({labels, without = {}}: {labels: Labels, without?: Labels}) {
  const names = Object.keys(labels).filter(name => name !== '__name__' && !(name in without)).sort()
  return <span class="labels">{names.map(name => <Label key={name} name={name} value={labels[name]} />)}</span>
}

/** The browser's own dialog: focus stays inside, Escape closes. */
export function Dialog({title, onClose, children, wide}: {title: string, onClose: () => void, children: ComponentChildren, wide?: boolean}) {
  const dialog = useRef<HTMLDialogElement>(null)
  // At once, not after the next frame: somebody may be typing.
  useLayoutEffect(() => {
    dialog.current?.showModal()
    dialog.current?.querySelector<HTMLElement>('textarea, input:not([type=radio])')?.focus()
  }, [])
  const closeOutside = (event: MouseEvent) => { if (event.target === dialog.current) onClose() }
  return <dialog ref={dialog} class={wide ? 'wide' : ''} aria-label={title} onClose={onClose} onClick={closeOutside}>
    <header><h2>{title}</h2><button type="button" class="plain" aria-label="Close" onClick={onClose}>✕</button></header>
    {children}
  </dialog>
}

/** A choice among few: as radio buttons, so that arrow keys work. */
export function Choice<T extends string>({name, value, options, onChange}:
  {name: string, value: T, options: [T, string][], onChange: (value: T) => void}) {
  return <fieldset class="choice" aria-label={name}>
    {options.map(([option, text]) => <label key={option}>
      <input type="radio" name={name} checked={option === value} onChange={() => onChange(option)} /><span>{text}</span>
    </label>)}
  </fieldset>
}
