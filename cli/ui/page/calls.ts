// The browser's client for the web console's API (../api.ts). Components use `useAction` for calls
// that the user triggers, and `useLiveQuery` for data that must stay up to date.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Failure, CallInput, Name, CallOutput, Paced } from '../api.js';
import { amend, here } from './address.js';

const RETRY_MS = 1_000;

type Answer<N extends Name> =
  | { readonly data: CallOutput<N>; readonly failure?: undefined }
  | { readonly data?: undefined; readonly failure: Failure };

/** A completed call that the user triggered, with its input and result. */
export type Act = { [N in Name]: { name: N; input: CallInput<N> } & Answer<N> }[Name];

/** Listeners that are called after each user action. */
export const actListeners = new Set<(act: Act) => void>();

/**
 * Moves the access token from the URL to local storage, so that URLs are safe to show and other
 * tabs can use the token. Any site can link here with a wrong token, so it is stored only if the
 * server accepts it.
 */
export async function keepToken(): Promise<void> {
  const { token } = here().params;
  if (token === undefined) return;
  amend({ token: undefined });
  if ((await call('probe', {}, token)).data) localStorage.setItem('token', token);
}

async function call<N extends Name>(
  name: N,
  input: CallInput<N>,
  token = localStorage.getItem('token'),
): Promise<Answer<N>> {
  try {
    const response = await fetch(`api/${name}`, {
      method: 'POST',
      headers: { authorization: `Bearer ${token}` },
      body: JSON.stringify(input),
    });
    const body: unknown = await response.json();
    return response.ok ? { data: body as CallOutput<N> } : { failure: body as Failure };
  } catch {
    const message = 'the command that serves this page does not answer';
    const advice = 'If it has ended, start it again, and open the address that it prints.';
    return { failure: { code: 'NO_CONSOLE', message, advice, outcome: 'unknown' } };
  }
}

/** Provides `act`, which sends a call once, without retries. All live queries then refresh. */
export function useAct() {
  const [isBusy, setBusy] = useState(false);
  const [failure, setFailure] = useState<Failure>();
  const act = async <N extends Name>(name: N, input: CallInput<N>): Promise<Answer<N>> => {
    setBusy(true);
    const answer = await call(name, input);
    setBusy(false);
    setFailure(answer.failure);
    for (const listener of actListeners) listener({ name, input, ...answer } as Act);
    return answer;
  };
  return { act, isBusy, failure, setFailure };
}

export interface Live<N extends Name> {
  /** The last successful result. While `isLoading` is set, it belongs to the previous input. */
  readonly data: CallOutput<N> | undefined;
  readonly failure: Failure | undefined;
  readonly isLoading: boolean;
}

interface Refresh<N extends Name> {
  /** The delay before the next poll. Without one, only a user action or `fingerprint` refreshes. */
  readonly everyMs?: (data: CallOutput<N>) => number | undefined;
  /** The query is repeated whenever this value changes. */
  readonly fingerprint?: string | number | undefined;
}

/**
 * Keeps the result of a call up to date, and retries after failures. At most one call is in flight,
 * and none is sent while the page is hidden.
 */
export function useLive<N extends Name>(
  name: N,
  input: CallInput<N>,
  refresh: Refresh<N>,
): Live<N> {
  const asked = JSON.stringify(input);
  const [last, setLast] = useState<Partial<Omit<Live<N>, 'isLoading'>> & { asked?: string }>({});
  const askAgain = useRef(() => {});
  useEffect(() => askAgain.current(), [refresh.fingerprint]);
  useEffect(() => {
    let timer: number | undefined;
    let restsUntilMs = 0;
    let isAsking = false;
    let isOutdated = false;
    let isEnded = false;
    const ask = async (): Promise<void> => {
      // If a call is already in flight, its result may be outdated, so another one follows it.
      isOutdated = isAsking;
      if (isAsking || isEnded || document.hidden) return;
      clearTimeout(timer);
      isAsking = true;
      const beganMs = performance.now();
      const { data, failure } = await call(name, input);
      isAsking = false;
      if (isEnded) return;
      setLast((old) => ({ asked, failure, data: data ?? old.data }));
      const tookMs = performance.now() - beganMs;
      restsUntilMs = beganMs + ((data as Partial<Paced> | undefined)?.restMs ?? 0);
      if (isOutdated) return againAfterRest();
      const everyMs = data ? refresh.everyMs?.(data) : RETRY_MS;
      if (everyMs === undefined) return;
      // Slow calls are repeated less often.
      againAfterRest(Math.max(everyMs - tookMs, tookMs));
    };
    const again = () => void ask();
    const againAfterRest = (atLeastMs = 0) => {
      clearTimeout(timer);
      timer = setTimeout(again, Math.max(restsUntilMs - performance.now(), atLeastMs));
    };
    askAgain.current = () => (isAsking ? again() : againAfterRest());
    actListeners.add(again);
    document.addEventListener('visibilitychange', again);
    again();
    return () => {
      isEnded = true;
      clearTimeout(timer);
      actListeners.delete(again);
      document.removeEventListener('visibilitychange', again);
    };
  }, [name, asked]);
  const isLoading = last.asked !== asked;
  return { data: last.data, failure: isLoading ? undefined : last.failure, isLoading };
}
