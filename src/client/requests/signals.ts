import { KvError } from '../../core/errors.js';

/** Something that a signal can cancel, such as an AbortController. */
export interface Abortable {
  abort(reason: unknown): void;
}

export function throwIfFired(signal: AbortSignal | undefined): void {
  if (signal?.aborted !== true) return;
  throw new KvError('CANCELLED', 'The signal had fired before the call.', { cause: signal.reason });
}

/** Everything that one signal cancels. */
class SignalGroup {
  readonly members = new Set<Abortable>();

  constructor(readonly signal: AbortSignal) {}

  handleEvent(): void {
    groups.delete(this.signal);
    // The newest first. Cancelling a request frees its place in the window, and an older-first
    // order would send requests that are about to be cancelled.
    for (const member of [...this.members].reverse()) member.abort(this.signal.reason);
  }
}

const groups = new WeakMap<AbortSignal, SignalGroup>();

/**
 * Aborts `member` when the signal fires, until it is released. The signal gets one listener for all
 * members, because Node.js warns of a leak from the eleventh listener on.
 */
export function abortWith(signal: AbortSignal, member: Abortable): void {
  let group = groups.get(signal);
  if (group === undefined) {
    group = new SignalGroup(signal);
    groups.set(signal, group);
    signal.addEventListener('abort', group, { once: true });
  }
  group.members.add(member);
}

export function releaseFrom(signal: AbortSignal, member: Abortable): void {
  const group = groups.get(signal);
  if (group === undefined || !group.members.delete(member) || group.members.size > 0) return;
  groups.delete(signal);
  signal.removeEventListener('abort', group);
}

/**
 * A signal that fires with the first of several, until it is released. AbortSignal.any leaves an
 * entry on each signal for as long as that signal lives, and a signal may live as long as the
 * process.
 */
export class FirstOf {
  readonly #own = new AbortController();
  readonly #signals: readonly AbortSignal[];

  constructor(...signals: readonly (AbortSignal | undefined)[]) {
    this.#signals = signals.filter((signal) => signal !== undefined);
    for (const signal of this.#signals) {
      if (signal.aborted) this.#own.abort(signal.reason);
      else abortWith(signal, this.#own);
    }
  }

  get signal(): AbortSignal {
    return this.#own.signal;
  }

  release(): void {
    for (const signal of this.#signals) releaseFrom(signal, this.#own);
  }
}
