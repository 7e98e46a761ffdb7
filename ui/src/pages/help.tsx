// The dialogs for keyboard shortcuts and preferences.
import {Choice, Dialog} from '../parts/pieces.tsx'
import {density, theme, traceAddress} from '../parts/settings.ts'
import {pages} from './list.ts'

const KEYS: [string, string][] = [
  ['/ or Ctrl+K', 'search'], ['j and k', 'next and previous alert'], ['a', 'acknowledge the alert'], ['s', 'silence the alert'], ['e', 'edit the query'], ['Enter', 'run the query'], ['r', 'ask anew'], ['Esc', 'stop the query'],
  ['[ and ]', 'earlier and later'], ['+ and -', 'shorter and longer range'], ['0', 'axis from 0'], ['Arrows', 'read the points of a graph'], ['?', 'this list'],
]

export function Keys({onClose}: {onClose: () => void}) {
  const all = [...pages.map(page => [`g ${page.key}`, page.name] as [string, string]), ...KEYS]
  return <Dialog title="Keys" onClose={onClose}><table><tbody>{all.map(([key, meaning]) =>
    <tr key={key}><th scope="row"><kbd>{key}</kbd></th><td>{meaning}</td></tr>)}</tbody></table></Dialog>
}

export function Preferences({onClose}: {onClose: () => void}) {
  return <Dialog title="Preferences" onClose={onClose}>
    <p class="faint">Kept in this browser.</p>
    <div class="field">Colours<Choice name="Colours" value={theme.value} onChange={value => { theme.value = value }}
      options={[['system', 'as the system'], ['light', 'light'], ['dark', 'dark']]} /></div>
    <div class="field">Rows<Choice name="Rows" value={density.value} onChange={value => { density.value = value }} options={[['dense', 'dense'], ['loose', 'loose']]} /></div>
    <label class="field">Address of a trace, with {'{id}'}<input type="url" placeholder="https://traces.example/{id}" value={traceAddress.value}
      onChange={event => { traceAddress.value = event.currentTarget.value }} /></label>
  </Dialog>
}
