// The editor itself; loaded after the first paint. What it knows of PromQL is as large again, and comes after the first graph.
import {Prec, StateEffect} from '@codemirror/state'
import {EditorView, keymap, placeholder} from '@codemirror/view'

export interface Fault {line: number, column: number, text: string}

export interface Handlers {
  changed(text: string): void
  run(): void
}

/** Chromium gives text that is typed over a selection the colours of what was there, as an inline style, which the page's policy refuses. */
function replaceSelected(event: InputEvent, view: EditorView): boolean {
  if (event.inputType !== 'insertText' || !/^\w$/.test(event.data ?? '') || view.state.selection.main.empty || view.composing) return false
  view.dispatch({...view.state.replaceSelection(event.data!), userEvent: 'input.type', scrollIntoView: true})
  return true
}

export class Editor {
  private readonly view: EditorView
  private promql: Promise<typeof import('./promql.ts')> | null = null
  private isTyped = false

  constructor(host: HTMLElement, text: string, handlers: Handlers) {
    const nonce = document.querySelector<HTMLMetaElement>('meta[property=csp-nonce]')?.nonce ?? ''
    this.view = new EditorView({
      parent: host,
      doc: text,
      extensions: [
        EditorView.cspNonce.of(nonce),
        placeholder('A query, or the name of a metric'),
        EditorView.domEventHandlers({beforeinput: replaceSelected, focus: () => { this.loadPromql() }}),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({'aria-label': 'Query', spellcheck: 'false'}),
        Prec.high(keymap.of([{key: 'Enter', run: () => { this.isTyped = false; handlers.run(); return true }}])),
        EditorView.updateListener.of(update => {
          if (!update.docChanged) return
          this.isTyped = update.transactions.some(transaction => transaction.isUserEvent('input.type'))
          handlers.changed(update.state.doc.toString())
        }),
      ],
    })
  }

  /** Adds colours and completion, once. What was typed meanwhile is offered its completions. */
  loadPromql() {
    return this.promql ??= import('./promql.ts').then(promql => {
      this.view.dispatch({effects: StateEffect.appendConfig.of(promql.extension())})
      if (this.isTyped && this.view.hasFocus) promql.startCompletion(this.view)
      return promql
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

  show(fault: Fault | null): void {
    (fault ? this.loadPromql() : this.promql)?.then(({mark}) => mark(this.view, fault))
  }

  destroy(): void {
    this.view.destroy()
  }
}
