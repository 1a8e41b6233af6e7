// AbortSignal helpers that let many requests share one long-lived signal from the application
// without leaking listeners.

import { KvError } from './errors.js';

/** Something that a signal can cancel, such as an AbortController. */
export interface Abortable {
  abort(reason: unknown): void;
}

export function throwIfCancelled(signal: AbortSignal | undefined): void {
  if (signal?.aborted !== true) return;
  throw new KvError('CANCELLED', 'The signal was already aborted before the call.', {
    cause: signal.reason,
  });
}

/** Everything that one signal cancels. */
class SignalGroup {
  readonly members = new Set<Abortable>();

  constructor(readonly signal: AbortSignal) {}

  /** Called by the signal on abort, because this object is registered as its event listener. */
  handleEvent(): void {
    groups.delete(this.signal);
    // Abort the newest first. Canceling a request frees a permit for a queued request, so going
    // oldest first would send requests that are about to be canceled.
    for (const member of [...this.members].reverse()) member.abort(this.signal.reason);
  }
}

const groups = new WeakMap<AbortSignal, SignalGroup>();

/**
 * Aborts `member` when the signal is aborted, until {@link unlinkFromSignal} is called. All members
 * share one listener, because Node.js warns of a leak when a signal has more than ten.
 */
export function linkToSignal(signal: AbortSignal, member: Abortable): void {
  let group = groups.get(signal);
  if (group === undefined) {
    group = new SignalGroup(signal);
    groups.set(signal, group);
    signal.addEventListener('abort', group, { once: true });
  }
  group.members.add(member);
}

export function unlinkFromSignal(signal: AbortSignal, member: Abortable): void {
  const group = groups.get(signal);
  if (group === undefined || !group.members.delete(member) || group.members.size > 0) return;
  groups.delete(signal);
  signal.removeEventListener('abort', group);
}

/**
 * A signal that is aborted as soon as any of several signals is. Unlike `AbortSignal.any`, it can
 * be released. `AbortSignal.any` leaves an entry on each signal for the signal's lifetime, which
 * may be that of the process.
 */
export class CombinedSignal {
  readonly #controller = new AbortController();
  readonly #signals: readonly AbortSignal[];

  constructor(...signals: readonly (AbortSignal | undefined)[]) {
    this.#signals = signals.filter((signal) => signal !== undefined);
    for (const signal of this.#signals) {
      if (signal.aborted) this.#controller.abort(signal.reason);
      else linkToSignal(signal, this.#controller);
    }
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  release(): void {
    for (const signal of this.#signals) unlinkFromSignal(signal, this.#controller);
  }
}
