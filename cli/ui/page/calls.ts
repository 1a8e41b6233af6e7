// The browser's client for the web console's API (../api.ts). Components use `useAction` for calls
// that the user triggers, and `useLiveQuery` for data that must stay up to date.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Failure, CallInput, CallName, CallOutput, Throttled } from '../api.js';
import { replaceParams, currentRoute } from './router.js';

const RETRY_MS = 1_000;
/** Ends a call that the server will never answer. A write may take several request timeouts. */
const CALL_TIMEOUT_MS = 30_000;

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
      signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
    });
    const body: unknown = await response.json();
    return response.ok ? { data: body as CallOutput<N> } : { failure: body as Failure };
  } catch {
    const message = 'the console server is not responding';
    const advice =
      'If it is suspended, resume it. If it has exited, start it again and open the URL that it prints.';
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
  /** When the call that returned `data` was sent. The data is no older than that. */
  readonly askedAtMs: number | undefined;
}

interface RefreshOptions<N extends CallName> {
  /** The delay before the next poll. Without one, only a user action or `fingerprint` refreshes. */
  readonly everyMs?: (data: CallOutput<N>) => number | undefined;
  /** A value that changes whenever the data may have changed. Each change repeats the query. */
  readonly fingerprint?: string | number | undefined;
  /** For expensive calls: user actions, a page that becomes visible and failures repeat nothing. */
  readonly isManual?: boolean;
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
    let isPostponed = false;
    const fetchData = async (): Promise<void> => {
      // A call in flight may return outdated data, so another call must follow it. If no call is in
      // flight, the flag is cleared.
      needsAnotherCall = isInFlight;
      isPostponed = document.hidden;
      if (isInFlight || isDisposed || isPostponed) return;
      clearTimeout(timer);
      isInFlight = true;
      const startedAtMs = performance.now();
      const askedAtMs = Date.now();
      const { data, failure } = await call(name, input);
      isInFlight = false;
      if (isDisposed) return;
      setLast((old) => ({ ...old, inputJson, failure, ...(data && { data, askedAtMs }) }));
      const tookMs = performance.now() - startedAtMs;
      cooldownUntilMs = startedAtMs + ((data as Partial<Throttled> | undefined)?.cooldownMs ?? 0);
      if (needsAnotherCall) return refreshAfterCooldown();
      const retryMs = refresh.isManual ? undefined : RETRY_MS;
      const everyMs = data ? refresh.everyMs?.(data) : retryMs;
      if (everyMs === undefined) return;
      // A slow call is followed by a pause too, so that it does not keep the nodes busy.
      refreshAfterCooldown(Math.max(everyMs - tookMs, Math.min(tookMs, everyMs)));
    };
    const refreshNow = () => void fetchData();
    const refreshAfterCooldown = (minDelayMs = 0) => {
      clearTimeout(timer);
      timer = setTimeout(refreshNow, Math.max(cooldownUntilMs - performance.now(), minDelayMs));
    };
    // While a call is in flight, `refreshNow` sends nothing and only sets `needsAnotherCall`.
    requestRefresh.current = () => (isInFlight ? refreshNow() : refreshAfterCooldown());
    const onVisibilityChange = () => (isPostponed || !refresh.isManual) && refreshNow();
    if (!refresh.isManual) actionListeners.add(refreshNow);
    document.addEventListener('visibilitychange', onVisibilityChange);
    refreshNow();
    return () => {
      isDisposed = true;
      clearTimeout(timer);
      actionListeners.delete(refreshNow);
      document.removeEventListener('visibilitychange', onVisibilityChange);
    };
  }, [name, inputJson]);
  const isLoading = last.inputJson !== inputJson;
  const { data, askedAtMs } = last;
  return { data, askedAtMs, failure: isLoading ? undefined : last.failure, isLoading };
}

/** Returns whether the time `atMs` has passed, and re-renders the component when it does. */
export function useHasPassed(atMs: number | undefined): boolean {
  const [passedAtMs, setPassedAtMs] = useState(-Infinity);
  useEffect(() => {
    if (atMs === undefined) return undefined;
    const timer = setTimeout(() => setPassedAtMs(atMs), atMs - Date.now());
    return () => clearTimeout(timer);
  }, [atMs]);
  return atMs !== undefined && atMs <= Math.max(passedAtMs, Date.now());
}
