// Rules, those with errors first. Rules made through the API can be edited here.
import {useEffect, useState} from 'preact/hooks'

import {to} from '../address.ts'
import {type Rule, type RuleGroup, alerting} from '../alert/alerts.ts'
import {Fired} from '../alert/fired.tsx'
import {severityOf} from '../alert/rows.tsx'
import {RuleForm} from '../alert/rule-form.tsx'
import {type NativeRule, deleteRule, nativeRules} from '../alert/rules.ts'
import {changes, whyNoAdmin} from '../live.ts'
import {Button, Dialog, Notice, Status} from '../parts/pieces.tsx'
import {durationText} from '../parts/time.ts'

const order = (rule: Rule) => rule.health === 'err' ? 0 : rule.state === 'firing' ? 1 : rule.state === 'pending' ? 2 : 3

export function Rules() {
  const {groups} = alerting.value!
  const [own, setOwn] = useState<Map<string, NativeRule>>(new Map())
  const [editing, setEditing] = useState<Partial<NativeRule> | null>(null)
  const [tested, setTested] = useState<Rule | null>(null)
  const [fault, setFault] = useState('')
  useEffect(() => { nativeRules().then(rules => setOwn(new Map(rules.map(rule => [rule.ruleId!, rule]))), () => {}) }, [groups, changes.value])
  const remove = (rule: NativeRule) => { if (confirm(`Delete the rule “${rule.name}”?`)) deleteRule(rule.ruleId!).catch(error => setFault(String(error.message))) }
  const count = groups.reduce((sum, group) => sum + group.rules.length, 0)
  const failing = groups.flatMap(group => group.rules).filter(rule => rule.health === 'err').length
  const acts = {own, onEdit: setEditing, onDelete: remove, onTest: setTested}
  const ownGroups = groups.filter(group => own.has(group.name))
  const others = groups.filter(group => !own.has(group.name))
  return <>
    <div class="row"><p>{groups.length ? `${count === 1 ? '1 rule' : `${count} rules`}${failing ? `, ${failing} with errors` : ', none with errors'}.`
      : 'There are no rules. Make one here, or name files in the setting rules.files.'}</p>
      <span class="space" /><Button class="main" off={whyNoAdmin.value} onClick={() => setEditing({})}>New rule</Button></div>
    {fault && <Notice state="critical">{fault}</Notice>}
    {ownGroups.length > 0 && <Table title="Made here" rules={ownGroups.flatMap(group => group.rules.map(rule => ({rule, id: group.name})))} {...acts} />}
    {others.map(group => <Table key={group.file + group.name} title={group.name} group={group} rules={group.rules.map(rule => ({rule, id: ''}))} {...acts} />)}
    {editing && <RuleForm rule={editing} onClose={() => setEditing(null)} />}
    {tested && <Dialog title={tested.name} onClose={() => setTested(null)} wide><p class="mono">{tested.query}</p>
      <Fired condition={{query: tested.query, forMs: (tested.duration ?? 0) * 1000, keepMs: (tested.keepFiringFor ?? 0) * 1000}} /></Dialog>}
  </>
}

interface TableProps {
  title: string
  group?: RuleGroup
  rules: {rule: Rule, id: string}[]
  own: Map<string, NativeRule>
  onEdit: (rule: NativeRule) => void
  onDelete: (rule: NativeRule) => void
  onTest: (rule: Rule) => void
}

function Table({title, group, rules, own, onEdit, onDelete, onTest}: TableProps) {
  const state = (rule: Rule) => rule.health === 'err' ? <Status state="critical">error</Status>
    : rule.state === 'firing' ? <Status state={severityOf(rule.labels)}>{rule.alerts?.length ?? 0} firing</Status>
      : rule.state === 'pending' ? <Status state="unknown">pending</Status>
        : rule.health === 'unknown' ? <Status state="unknown">not yet</Status> : <Status state="ok">{rule.type === 'recording' ? 'records' : 'quiet'}</Status>
  return <section class="panel">
    <h2>{title} {group && <span class="faint plainly">every {durationText(group.interval * 1000)}, {group.file}</span>}</h2>
    <div class="scroll" tabIndex={0} role="region" aria-label={`Rules of ${title}`}><table class="cards rules">
      <thead><tr><th scope="col">State</th><th scope="col">Rule</th><th scope="col">Query</th><th scope="col" class="number">for</th><th scope="col" class="number">took</th>
        <th scope="col"><span class="hidden">Change</span></th></tr></thead>
      <tbody>{rules.toSorted((one, other) => order(one.rule) - order(other.rule)).map(({rule, id}, at) => {
        const native = own.get(id)
        return <tr key={rule.name + rule.query + at}>
          <td>{state(rule)}</td>
          <th scope="row">{rule.name}</th>
          <td><a class="mono" href={to('explore', {q: rule.query})}>{rule.query}</a>{rule.lastError && <div class="critical">{rule.lastError}</div>}</td>
          <td class="number minor">{rule.duration ? durationText(rule.duration * 1000) : ''}</td>
          <td class="number minor">{(rule.evaluationTime * 1000).toFixed(1)} ms</td>
          <td class="acts">{rule.type === 'alerting' && <Button class="plain" title="How often it would have fired in the last 7 days" onClick={() => onTest(rule)}>Last 7 days</Button>}
            {native && <><Button class="plain" off={whyNoAdmin.value} onClick={() => onEdit(native)}>Change</Button>
              <Button class="plain" off={whyNoAdmin.value} onClick={() => onDelete(native)}>Delete</Button></>}</td>
        </tr>
      })}</tbody>
    </table></div>
  </section>
}
