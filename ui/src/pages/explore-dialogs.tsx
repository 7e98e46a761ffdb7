// The dialogs of Explore: saved queries, and sharing.
import {useEffect, useState} from 'preact/hooks'

import {withParams} from '../address.ts'
import {picture, save} from '../graph/export.ts'
import {whyNoWrite} from '../live.ts'
import {Button, Dialog, Notice} from '../parts/pieces.tsx'
import {isUtc} from '../parts/settings.ts'
import {dateTimeText, fixedRange} from '../parts/time.ts'
import {type SavedQuery, recent, share, shared, unshare} from '../query/saved.ts'

export function SavedDialog({queries, onChoose, onClose}: {queries: string[], onChoose: (queries: string[]) => void, onClose: () => void}) {
  const [team, setTeam] = useState<SavedQuery[] | null>(null)
  const [name, setName] = useState('')
  const [fault, setFault] = useState('')
  const load = () => shared().then(setTeam, error => setFault(String(error.message)))
  useEffect(() => { load() }, [])
  const act = (work: Promise<void>) => work.then(() => { setFault(''); return load() }, error => setFault(String(error.message)))
  const entry = (list: string[], title?: string) => <button type="button" onClick={() => { onChoose(list); onClose() }}>
    {title && <strong>{title}</strong>}<span class="mono">{list.join('\n')}</span></button>
  return <Dialog title="Saved queries" onClose={onClose} wide>
    {fault && <Notice state="critical">{fault}</Notice>}
    <h3>Shared</h3>
    <form class="row" onSubmit={event => { event.preventDefault(); act(share(name, queries)) }}>
      <input aria-label="Name" placeholder="Name for what is shown now" value={name} onInput={event => setName(event.currentTarget.value)} />
      <Button type="submit" off={whyNoWrite.value ?? (queries.length && name ? null : 'needs a query and a name')}>Save</Button>
    </form>
    {team?.length === 0 && <p class="faint">Nobody has saved one yet.</p>}
    <ul class="choices">{team?.map(saved => <li key={saved.name}>{entry(saved.queries, saved.name)}
      <Button class="plain" off={whyNoWrite.value} aria-label={`Delete ${saved.name}`} onClick={() => act(unshare(saved))}>✕</Button></li>)}</ul>
    <h3>Recent queries</h3>
    {recent.value.length === 0 && <p class="faint">None yet.</p>}
    <ul class="choices">{recent.value.map(list => <li key={list.join('\0')}>{entry(list)}</li>)}</ul>
  </Dialog>
}

interface ShareProps {
  queries: string[]
  startMs: number
  endMs: number
  /** The colours that the panel has given. */
  kept: Map<string, number>
  graph: () => HTMLElement | null
  onClose: () => void
}

export function ShareDialog({queries, startMs, endMs, kept, graph, onClose}: ShareProps) {
  const [copied, setCopied] = useState('')
  const [fault, setFault] = useState('')
  const address = withParams({t: fixedRange(startMs, endMs), k: [...kept].slice(0, 32).map(([id, look]) => `${id}.${look}`).join('_') || null})
  const range = `${dateTimeText(startMs, isUtc.value)} to ${dateTimeText(endMs, isUtc.value)}${isUtc.value ? ' UTC' : ''}`
  const rows = [...graph()?.querySelectorAll<HTMLTableRowElement>('.legend tbody tr:not(.off)') ?? []].slice(0, 10)
  const numbers = rows.map(row => `| ${[...row.cells].map(cell => cell.innerText.replace(/\s+/g, ' ').trim().replaceAll('|', '\\|')).join(' | ')} |`)
  const table = numbers.length ? `\n\n| series | last | max | mean |\n|---|---|---|---|\n${numbers.join('\n')}` : ''
  const markdown = `[${queries.map(query => `\`${query}\``).join(', ')}](${address}), ${range}${table}`
  const copy = (name: string, text: string) => navigator.clipboard.writeText(text).then(() => setCopied(name), () => setFault('The browser does not allow copying here. Select the text.'))
  const png = async () => save('graph.png', await picture(graph()!, queries.join('   '), range))
  return <Dialog title="Share" onClose={onClose} wide>
    <p>{range}. Whoever opens the address sees these times, colours and hidden series.</p>
    {fault && <Notice state="warning">{fault}</Notice>}
    <label class="field">Address<input readOnly value={address} onFocus={event => event.currentTarget.select()} /></label>
    <label class="field">Markdown<textarea readOnly rows={8} class="mono" value={markdown} onFocus={event => event.currentTarget.select()} /></label>
    <div class="row">
      <Button class="main" onClick={() => copy('address', address)}>{copied === 'address' ? 'Copied' : 'Copy address'}</Button>
      <Button onClick={() => copy('markdown', markdown)}>{copied === 'markdown' ? 'Copied' : 'Copy Markdown'}</Button>
      <Button off={graph() ? null : 'there is no graph'} onClick={() => png().catch(error => setFault(error.message))}>Save PNG</Button>
    </div>
  </Dialog>
}
