import { useEffect, useRef, useState } from 'preact/hooks';
import type { Failure, CallInput, Name, CallOutput, Paced } from '../api.js';
import { amend, here } from './address.js';

const RETRY_MS = 1_000;

type Answer<N extends Name> =
  | { readonly data: CallOutput<N>; readonly failure?: undefined }
  | { readonly data?: undefined; readonly failure: Failure };

/** What a person did, and what came of it. */
export type Act = { [N in Name]: { name: N; input: CallInput<N> } & Answer<N> }[Name];

/** Listeners that are called when an act has ended. */
export const actListeners = new Set<(act: Act) => void>();

/**
 * Moves the token out of the address, so that addresses can be shown. Other tabs then have it. Any
 * site can link here with a wrong token, so it is kept only if the server takes it.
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

/** For what a person does: it is sent once, and everything on the page is read again after it. */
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
  /** The last success. After a change of the input it is the old one, while `isLoading` is set. */
  readonly data: CallOutput<N> | undefined;
  readonly failure: Failure | undefined;
  readonly isLoading: boolean;
}

interface Refresh<N extends Name> {
  /** When to ask again. Undefined: only after an act, or when `fingerprint` changes. */
  readonly everyMs?: (data: CallOutput<N>) => number | undefined;
  readonly fingerprint?: string | number | undefined;
}

/**
 * Keeps the answer to a call up to date, also through failures. One call is in flight at a time,
 * and none while the page is hidden.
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
      // What is slow to answer is asked for less often.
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
