// Components whose code is loaded when they are first shown, and work that waits until more urgent things are on the screen.
import type {ComponentType} from 'preact'
import {useEffect, useLayoutEffect, useState} from 'preact/hooks'

import {Notice} from './pieces.tsx'

/** Pauses before retrying code that a failing node did not send. */
const PAUSES_MS = [100, 500, 2000]

export function later<Props extends object>(load: () => Promise<ComponentType<Props>>): ComponentType<Props> {
  let loaded: ComponentType<Props> | null = null
  return (props: Props) => {
    const [state, show] = useState<'loading' | 'loaded' | 'failed'>('loading')
    // A layout effect, so that loading does not wait for the next frame.
    useLayoutEffect(() => {
      let timer = 0
      const attempt = (count: number) => load().then(component => { loaded = component; show('loaded') }, () => {
        if (count === PAUSES_MS.length) show('failed')
        else timer = window.setTimeout(() => attempt(count + 1), PAUSES_MS[count])
      })
      if (!loaded) attempt(0)
      return () => clearTimeout(timer)
    }, [])
    const Loaded = loaded
    if (Loaded) return <Loaded {...props} />
    return state === 'failed' ? <Notice state="critical">This part of the page did not come. <a href={location.href} target="_self">Load the page again</a></Notice> : null
  }
}

const MOMENT_MS = 150

/** Becomes true a moment after `isDue` was first drawn, and stays so. */
export function useAfter(isDue: boolean): boolean {
  const [isAfter, setAfter] = useState(false)
  useEffect(() => {
    const timer = isDue && !isAfter ? setTimeout(() => setAfter(true), MOMENT_MS) : 0
    return () => clearTimeout(timer)
  }, [isDue])
  return isAfter
}
