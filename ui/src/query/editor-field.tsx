// A query as a plain text field first, and as the editor once that has loaded.
import {useEffect, useLayoutEffect, useRef, useState} from 'preact/hooks'

import {Refusal, ask} from '../ask.ts'
import type {Editor, Fault} from './editor.ts'

interface Props {
  value: string
  onChange: (text: string) => void
  onRun: () => void
  /** What the server said about the query that was run. */
  fault: Fault | null
  autoFocus?: boolean
  /** Without it, colours and completion are loaded only when the field is used. */
  knowsPromql: boolean
}

/** `invalid parameter "query": 1:8: parse error: …` */
export function faultIn(text: string): Fault | null {
  const match = /(\d+):(\d+): (?:parse error: )?([\s\S]*)/.exec(text)
  return match && {line: Number(match[1]), column: Number(match[2]), text: match[3]}
}

const PAUSE_MS = 400

export function EditorField({value, onChange, onRun, fault, autoFocus, knowsPromql}: Props) {
  const host = useRef<HTMLDivElement>(null)
  const editor = useRef<Editor | null>(null)
  const latest = useRef({onChange, onRun})
  latest.current = {onChange, onRun}
  /** What was typed and has yet to come back as `value`: it must not overwrite what was typed since. */
  const underway = useRef(new Set<string>())
  const [isReady, setReady] = useState(false)
  const [typed, setTyped] = useState<Fault | null>(null)

  useLayoutEffect(() => {
    host.current!.replaceChildren(plainField(value, text => latest.current.onChange(text), () => latest.current.onRun()))
  }, [])

  useLayoutEffect(() => {
    let isGone = false
    import('./editor.ts').then(({Editor}) => {
      if (isGone || !host.current) return
      const plain = host.current.querySelector('textarea')
      // The user may have left meanwhile.
      const isIdle = !document.activeElement || !/^(INPUT|TEXTAREA|SELECT)$/.test(document.activeElement.tagName)
      const hadFocus = plain === document.activeElement || autoFocus && isIdle
      const text = plain?.value ?? value
      const changed = (text: string) => { underway.current.add(text); latest.current.onChange(text) }
      host.current.replaceChildren()
      editor.current = new Editor(host.current, text, {changed, run: () => latest.current.onRun()})
      if (hadFocus) editor.current.focus()
      setReady(true)
    })
    return () => { isGone = true; editor.current?.destroy() }
  }, [])

  useEffect(() => {
    if (!editor.current) return
    if (editor.current.text === value) underway.current.clear()
    else if (!underway.current.has(value)) editor.current.text = value
  }, [value, isReady])
  useEffect(() => { if (knowsPromql) editor.current?.loadPromql() }, [knowsPromql, isReady])
  useEffect(() => { editor.current?.show(typed ?? fault) }, [typed, fault, isReady])

  // The server checks the query while it is typed.
  useEffect(() => {
    if (!isReady || !value.trim()) return setTyped(null)
    const control = new AbortController()
    const timer = setTimeout(() => {
      ask('api/v1/parse_query', {query: value}, {signal: control.signal}).then(() => setTyped(null), error => {
        if (error instanceof Refusal && error.status === 400) setTyped(faultIn(error.message))
      })
    }, PAUSE_MS)
    return () => { clearTimeout(timer); control.abort() }
  }, [value, isReady])

  const shown = typed ?? fault
  return <div class="query">
    <div class="editor" ref={host} />
    {shown && <p class="fault" role="alert">{shown.text} <span class="faint">Line {shown.line}, column {shown.column}.</span></p>}
  </div>
}

/** Made by hand, because the editor takes its place. */
function plainField(value: string, changed: (text: string) => void, run: () => void): HTMLTextAreaElement {
  const field = document.createElement('textarea')
  Object.assign(field, {className: 'mono', rows: 1, spellcheck: false, value, placeholder: 'A query, or the name of a metric', ariaLabel: 'Query'})
  field.addEventListener('input', () => changed(field.value))
  field.addEventListener('keydown', event => {
    if (event.key !== 'Enter' || event.shiftKey) return
    event.preventDefault()
    run()
  })
  return field
}
