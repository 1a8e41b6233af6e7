// The browser's client for the web console's API (../api.ts). Components use `useAction` for calls
// that the user triggers, and `useLiveQuery` for data that must stay up to date.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Failure, CallInput, CallName, CallOutput, Throttled } from '../api.js';
import { replaceParams, currentRoute } from './router.js';

const RETRY_MS = 1_000;

type CallResult<N extends CallName> =
  | { readonly data: CallOutput<N>; readonly failure?: undefined }
  | { readonly data?: undefined; readonly failure: Failure };

/** A completed call that the user triggered, with its input and result. */
export type UserAction = {
  [N in CallName]: { name: N; input: CallInput<N> } & CallResult<N>;
}[CallName];

/** Listeners that are called after each user action. */
export const actionListeners = new Set<(act: UserAction) => void>();

/**
 * Moves the access token from the URL to local storage, so that URLs are safe to show and other
 * tabs can use the token. Any site can link here with a wrong token, so it is stored only if the
 * server accepts it.
 */
export async function storeToken(): Promise<void> {
  const { token } = currentRoute().params;
  if (token === undefined) return;
  replaceParams({ token: undefined });
  // `probe` only reads the server's own state, so it is a cheap way to test the token.
  if ((await call('probe', {}, token)).data) localStorage.setItem('token', token);
}

async function call<N extends CallName>(
  name: N,
  input: CallInput<N>,
  token = localStorage.getItem('token'),
): Promise<CallResult<N>> {
  try {
    const response = await fetch(`api/${name}`, {
      method: 'POST',
      headers: { authorization: `Bearer ${token}` },
      body: JSON.stringify(input),
    });
    const body: unknown = await response.json();
    return response.ok ? { data: body as CallOutput<N> } : { failure: body as Failure };
  } catch {
    const message = 'the console server is not responding';
    const advice = 'If it has exited, start it again and open the URL that it prints.';
    return { failure: { code: 'NO_CONSOLE', message, advice, outcome: 'unknown' } };
  }
}

/** Provides `act`, which sends a call once, without retries. All live queries then refresh. */
export function useAction() {
  const [isBusy, setBusy] = useState(false);
  const [failure, setFailure] = useState<Failure>();
  const act = async <N extends CallName>(name: N, input: CallInput<N>): Promise<CallResult<N>> => {
    setBusy(true);
    const response = await call(name, input);
    setBusy(false);
    setFailure(response.failure);
    for (const listener of actionListeners) listener({ name, input, ...response } as UserAction);
    return response;
  };
  return { act, isBusy, failure, setFailure };
}

export interface LiveQuery<N extends CallName> {
  /** The last successful result. While `isLoading` is set, it belongs to the previous input. */
  readonly data: CallOutput<N> | undefined;
  readonly failure: Failure | undefined;
  readonly isLoading: boolean;
}

interface RefreshOptions<N extends CallName> {
  /** The delay before the next poll. Without one, only a user action or `fingerprint` refreshes. */
  readonly everyMs?: (data: CallOutput<N>) => number | undefined;
  /** A value that changes whenever the data may have changed. Each change repeats the query. */
  readonly fingerprint?: string | number | undefined;
}

/**
 * Keeps the result of a call up to date. The call is sent:
 *
 * - at once, on a new input, after a user action, and when the page becomes visible;
 * - after the cooldown, when a poll is due, the fingerprint changes, or a failed call is retried.
 *
 * The *cooldown* is a delay that the server asks for after an expensive call. At most one call is
 * in flight, and none is sent while the page is hidden.
 */
export function useLiveQuery<N extends CallName>(
  name: N,
  input: CallInput<N>,
  refresh: RefreshOptions<N>,
): LiveQuery<N> {
  const inputJson = JSON.stringify(input);
  const [last, setLast] = useState<
    Partial<Omit<LiveQuery<N>, 'isLoading'>> & { inputJson?: string }
  >({});
  // A new fingerprint must refresh the data without restarting the polling loop. The loop's effect
  // therefore publishes its refresh function in this ref.
  const requestRefresh = useRef(() => {});
  useEffect(() => requestRefresh.current(), [refresh.fingerprint]);
  useEffect(() => {
    let timer: number | undefined;
    let cooldownUntilMs = 0;
    let isInFlight = false;
    let needsAnotherCall = false;
    let isDisposed = false;
    const fetchData = async (): Promise<void> => {
      // A call in flight may return outdated data, so another call must follow it. If no call is in
      // flight, the flag is cleared.
      needsAnotherCall = isInFlight;
      if (isInFlight || isDisposed || document.hidden) return;
      clearTimeout(timer);
      isInFlight = true;
      const startedAtMs = performance.now();
      const { data, failure } = await call(name, input);
      isInFlight = false;
      if (isDisposed) return;
      setLast((old) => ({ inputJson, failure, data: data ?? old.data }));
      const tookMs = performance.now() - startedAtMs;
      cooldownUntilMs = startedAtMs + ((data as Partial<Throttled> | undefined)?.cooldownMs ?? 0);
      if (needsAnotherCall) return refreshAfterCooldown();
      const everyMs = data ? refresh.everyMs?.(data) : RETRY_MS;
      if (everyMs === undefined) return;
      // Waits at least as long as the call took, so that slow calls are repeated less often.
      refreshAfterCooldown(Math.max(everyMs - tookMs, tookMs));
    };
    const refreshNow = () => void fetchData();
    const refreshAfterCooldown = (minDelayMs = 0) => {
      clearTimeout(timer);
      timer = setTimeout(refreshNow, Math.max(cooldownUntilMs - performance.now(), minDelayMs));
    };
    // While a call is in flight, `refreshNow` sends nothing and only sets `needsAnotherCall`.
    requestRefresh.current = () => (isInFlight ? refreshNow() : refreshAfterCooldown());
    actionListeners.add(refreshNow);
    document.addEventListener('visibilitychange', refreshNow);
    refreshNow();
    return () => {
      isDisposed = true;
      clearTimeout(timer);
      actionListeners.delete(refreshNow);
      document.removeEventListener('visibilitychange', refreshNow);
    };
  }, [name, inputJson]);
  const isLoading = last.inputJson !== inputJson;
  return { data: last.data, failure: isLoading ? undefined : last.failure, isLoading };
}
