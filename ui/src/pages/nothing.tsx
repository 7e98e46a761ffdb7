// Says why an answer is empty, and what next.
import {useEffect, useState} from 'preact/hooks'

import {Button, Notice} from '../parts/pieces.tsx'
import {filters} from '../parts/filters.ts'
import type {Range} from '../parts/time.ts'
import {type Hint, whyNothing} from '../query/nothing.ts'

/** `onGo` is called with the time of the newest sample. */
export function Nothing({query, range, onGo}: {query: string, range: Range, onGo: (toMs: number) => void}) {
  const [hint, setHint] = useState<Hint | null>(null)
  useEffect(() => {
    let isGone = false
    whyNothing(query, range).then(hint => { if (!isGone) setHint(hint) }, () => {})
    return () => { isGone = true }
  }, [query, Math.floor(range.startMs / 60e3), filters.value.join()])
  return <Notice>{hint?.text ?? 'No series have samples in this range.'}
    {hint?.to && <> <Button onClick={() => onGo(hint.to!)}>Go there</Button></>}</Notice>
}
