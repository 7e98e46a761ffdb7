// The editor itself; loaded after the first paint, because it is most of the page's bytes.
import {
  acceptCompletion, autocompletion, closeBrackets, closeBracketsKeymap, closeCompletion, completionKeymap, currentCompletions, selectedCompletionIndex, startCompletion,
} from '@codemirror/autocomplete'
import {defaultKeymap, history, historyKeymap, insertNewline} from '@codemirror/commands'
import {HighlightStyle, bracketMatching, syntaxHighlighting} from '@codemirror/language'
import {type Diagnostic, setDiagnostics} from '@codemirror/lint'
import {EditorState, Prec} from '@codemirror/state'
import {EditorView, keymap, placeholder} from '@codemirror/view'
import {tags} from '@lezer/highlight'
import {PromQLExtension} from '@prometheus-io/codemirror-promql'

import {client, describe} from './client.ts'

export interface Fault {line: number, column: number, text: string}

export interface Handlers {
  changed(text: string): void
  run(): void
}

/** Colours come from the page's style, so that they follow light and dark. */
const colours = HighlightStyle.define([
  {tag: [tags.keyword, tags.operatorKeyword, tags.modifier], class: 'q-word'},
  {tag: [tags.function(tags.variableName), tags.function(tags.name)], class: 'q-word'},
  {tag: [tags.string, tags.special(tags.string)], class: 'q-text'},
  {tag: [tags.number, tags.literal], class: 'q-number'},
  {tag: tags.labelName, class: 'q-label'},
  {tag: tags.comment, class: 'q-comment'},
])

/** Whether Enter is meant for the list: somebody has moved in it, or has begun a word that is not whole yet. After `rate(…)` it runs the query. */
function isCompleting(state: EditorState): boolean {
  const {head} = state.selection.main
  const word = /[a-zA-Z_:][\w:]*$/.exec(state.doc.lineAt(head).text.slice(0, head - state.doc.lineAt(head).from))?.[0]
  return (selectedCompletionIndex(state) ?? 0) > 0 || word !== undefined && !currentCompletions(state).some(completion => completion.label === word)
}

/** Chromium gives text that is typed over a selection the colours of what was there, as an inline style, which the page's policy refuses. */
function replaceSelected(event: InputEvent, view: EditorView): boolean {
  if (event.inputType !== 'insertText' || !/^\w$/.test(event.data ?? '') || view.state.selection.main.empty || view.composing) return false
  view.dispatch({...view.state.replaceSelection(event.data!), userEvent: 'input.type', scrollIntoView: true})
  return true
}

export class Editor {
  private readonly view: EditorView
  private isMarked = false

  constructor(host: HTMLElement, text: string, handlers: Handlers) {
    const promql = new PromQLExtension().activateLinter(false).setComplete({remote: client, maxMetricsMetadata: 1000})
    // Fetches the metadata before it is needed.
    describe('').catch(() => {})
    const nonce = document.querySelector<HTMLMetaElement>('meta[property=csp-nonce]')?.nonce ?? ''
    this.view = new EditorView({
      parent: host,
      state: EditorState.create({
        doc: text,
        extensions: [
          EditorView.cspNonce.of(nonce),
          history(), bracketMatching(), closeBrackets(), autocompletion({icons: false, maxRenderedOptions: 100, defaultKeymap: false}),
          syntaxHighlighting(colours), promql.asExtension(), placeholder('A query, or the name of a metric'),
          EditorView.domEventHandlers({beforeinput: replaceSelected}),
          EditorView.lineWrapping,
          EditorView.contentAttributes.of({'aria-label': 'Query', spellcheck: 'false'}),
          Prec.highest(keymap.of([
            {key: 'Enter', run: view => isCompleting(view.state) && acceptCompletion(view) || (closeCompletion(view), handlers.run(), true)},
            {key: 'Shift-Enter', run: insertNewline},
            {key: 'Tab', run: acceptCompletion},
            {key: 'Ctrl-Space', run: startCompletion},
          ])),
          keymap.of([...closeBracketsKeymap, ...completionKeymap, ...historyKeymap, ...defaultKeymap]),
          EditorView.updateListener.of(update => { if (update.docChanged) handlers.changed(update.state.doc.toString()) }),
        ],
      }),
    })
  }

  get text(): string {
    return this.view.state.doc.toString()
  }

  set text(text: string) {
    if (text !== this.text) this.view.dispatch({changes: {from: 0, to: this.view.state.doc.length, insert: text}})
  }

  focus(): void {
    this.view.focus()
    this.view.dispatch({selection: {anchor: this.view.state.doc.length}})
  }

  /** Underlines from the server's position to the end of the word there. */
  show(fault: Fault | null): void {
    const {doc} = this.view.state
    const marks: Diagnostic[] = []
    if (fault && fault.line <= doc.lines) {
      const line = doc.line(Math.max(1, fault.line))
      const from = Math.min(line.to, line.from + fault.column - 1)
      const word = /^\w+/.exec(doc.sliceString(from, line.to))?.[0].length ?? 1
      // At the end there is nothing to underline but what stands before it.
      const start = from === line.to ? Math.max(line.from, from - 1) : from
      marks.push({from: start, to: Math.min(line.to, start + word), severity: 'error', message: fault.text})
    }
    // The first marks bring an extension with them, which costs as much as a third of the editor.
    if (!marks.length && !this.isMarked) return
    this.isMarked = true
    this.view.dispatch(setDiagnostics(this.view.state, marks))
  }

  destroy(): void {
    this.view.destroy()
  }
}
