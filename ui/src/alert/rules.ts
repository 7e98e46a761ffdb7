// Rules that people write here, in the server's own form.
import {ask} from '../ask.ts'
import type {Labels} from '../parts/labels.ts'
import {refresh} from './alerts.ts'

export interface NativeRule {
  /** Assigned by the server. */
  ruleId?: string
  name: string
  expr: string
  /** The alert is for values above it. */
  threshold?: number
  for?: string
  /** A receiver's name, a webhook's address or a mail address. */
  notify?: string
  labels?: Labels
  annotations?: Labels
}

export async function nativeRules(): Promise<NativeRule[]> {
  return (await ask<{rules: NativeRule[]}>('alerts/rules')).data.rules
}

export async function saveRule({ruleId, name, expr, threshold, for: held, notify, labels, annotations}: NativeRule): Promise<void> {
  const body = JSON.stringify({name, expr, threshold, for: held, notify, labels, annotations})
  const headers = {'content-type': 'application/json'}
  await (ruleId ? ask(`alerts/rules/${ruleId}`, {}, {method: 'PUT', body, headers}) : ask('alerts/rules', {}, {method: 'POST', body, headers}))
  await refresh()
}

export async function deleteRule(id: string): Promise<void> {
  await ask(`alerts/rules/${id}`, {}, {method: 'DELETE'})
  await refresh()
}
