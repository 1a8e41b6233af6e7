// Keeps the plain writes of a key apart from its LINEARIZABLE writes, across all identities.
//
// A plain write replaces the key's deduplication table. A LINEARIZABLE write that is between two
// Paxos rounds then cannot learn whether it took effect, and fails with the outcome `unknown`. So
// the two kinds alternate in *phases*, as the readers and writers of a phase-fair lock do: writes
// of the same kind run concurrently, and writes of the other kind wait for the next phase.
//
// A write with an Idempotency-Key is a transaction, which plain writes would make start over. It
// counts as LINEARIZABLE. Transactions of several keys do not take part.

import { viewOf } from '../../src/client/internal.js';
import { toLatin1 } from '../../src/core/bytes.js';
import { LONG_SILENCE_MS } from '../../src/core/load/tuning.js';
import type { Consistency, Kv } from '../../src/index.js';
import type { CancelTimer, Timers } from '../../src/io/ports/timers.js';

/** Writes of one key and one kind, which run together. */
class Phase {
  /**
   * The number of writes that have not ended, including those that wait to start. A write that
   * cannot reach its replicas stops counting, so that it holds up no other phase.
   */
  unfinished = 0;
  /** The callbacks that start the phase's writes. Undefined once the phase has started. */
  waiters: (() => void)[] | undefined;
  next: Phase | undefined;
  cancelTimeout: CancelTimer | undefined;

  constructor(readonly isLinearizable: boolean) {}
}

export class WritePhases {
  /** The running phase of each key. At most one phase of each kind waits behind it. */
  readonly #running = new Map<string, Phase>();

  constructor(private readonly timers: Timers) {}

  /**
   * Calls `write` in a phase of its kind. `write` must use the Kv that it is given: that Kv leaves
   * the phase early if the write cannot reach its replicas. `level` defaults to that of `kv`.
   */
  async run<V, R>(
    kv: Kv<V>,
    key: Uint8Array,
    level: Consistency | undefined,
    write: (kv: Kv<V>) => Promise<R>,
  ): Promise<R> {
    const view = viewOf(kv);
    const name = toLatin1(key);
    const phase = this.#findPhase(name, (level ?? view.profile.write.level) === 'LINEARIZABLE');
    const { waiters } = phase;
    phase.unfinished++;
    if (waiters !== undefined) await new Promise<void>((resolve) => waiters.push(resolve));
    let hasLeft = false;
    const leave = (): void => {
      if (hasLeft) return;
      hasLeft = true;
      if (--phase.unfinished === 0) this.#end(name, phase);
    };
    try {
      return await write(view.withPlan({ onWaitingForReplicas: leave }).toKv());
    } finally {
      leave();
    }
  }

  /** Returns the phase that a new write of the key joins, and creates the phase if necessary. */
  #findPhase(name: string, isLinearizable: boolean): Phase {
    let running = this.#running.get(name);
    if (running === undefined) this.#running.set(name, (running = new Phase(isLinearizable)));
    // The running phase takes no more writes once another phase waits, so neither kind can starve.
    // So a write joins the first waiting phase if there is one, or else the phase after that.
    const first = running.next ?? running;
    if (first.isLinearizable === isLinearizable) return first;
    if (first.next === undefined) {
      first.next = new Phase(isLinearizable);
      first.next.waiters = [];
      this.#startTimeout(name, running);
    }
    return first.next;
  }

  /**
   * Ends a running phase after a timeout, now that another phase waits for it. A write may be slow
   * for a reason that other writes do not share, such as its role's rate limit. No healthy call
   * takes as long as `LONG_SILENCE_MS`.
   */
  #startTimeout(name: string, phase: Phase): void {
    phase.cancelTimeout ??= this.timers.after(LONG_SILENCE_MS, () => this.#end(name, phase));
  }

  /** Ends the phase if it is still running, and starts the next one. */
  #end(name: string, phase: Phase): void {
    if (this.#running.get(name) !== phase) return;
    phase.cancelTimeout?.();
    const { next } = phase;
    if (next === undefined) return void this.#running.delete(name);
    this.#running.set(name, next);
    for (const start of next.waiters ?? []) start();
    phase.next = next.waiters = undefined;
    if (next.next !== undefined) this.#startTimeout(name, next);
  }
}
