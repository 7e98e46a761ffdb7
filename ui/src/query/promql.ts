// What the editor knows of PromQL: colours, completion and marks of faults; with them undo and the keys that are not the browser's own.
import {
  acceptCompletion, autocompletion, closeBrackets, closeBracketsKeymap, closeCompletion, completionKeymap, currentCompletions, selectedCompletionIndex, startCompletion,
} from '@codemirror/autocomplete'
import {defaultKeymap, history, historyKeymap, insertNewline} from '@codemirror/commands'
import {HighlightStyle, bracketMatching, syntaxHighlighting} from '@codemirror/language'
import {type Diagnostic, diagnosticCount, setDiagnostics} from '@codemirror/lint'
import {type EditorState, type Extension, Prec} from '@codemirror/state'
import {type EditorView, keymap} from '@codemirror/view'
import {tags} from '@lezer/highlight'
import {PromQLExtension} from '@prometheus-io/codemirror-promql'

import {client, describe} from './client.ts'
import type {Fault} from './editor.ts'

export {startCompletion}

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

export function extension(): Extension {
  // Fetches the metadata before it is needed.
  describe('').catch(() => {})
  return [
    history(), bracketMatching(), closeBrackets(), autocompletion({icons: false, maxRenderedOptions: 100, defaultKeymap: false}), syntaxHighlighting(colours),
    new PromQLExtension().activateLinter(false).setComplete({remote: client, maxMetricsMetadata: 1000}).asExtension(),
    Prec.highest(keymap.of([
      {key: 'Enter', run: view => isCompleting(view.state) && acceptCompletion(view) || (closeCompletion(view), false)},
      {key: 'Shift-Enter', run: insertNewline},
      {key: 'Tab', run: acceptCompletion},
      {key: 'Ctrl-Space', run: startCompletion},
    ])),
    keymap.of([...closeBracketsKeymap, ...completionKeymap, ...historyKeymap, ...defaultKeymap]),
  ]
}

/** Underlines from the server's position to the end of the word there. */
export function mark(view: EditorView, fault: Fault | null): void {
  const {doc} = view.state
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
  if (marks.length || diagnosticCount(view.state)) view.dispatch(setDiagnostics(view.state, marks))
}
