// Keeps the plain writes of a key apart from its LINEARIZABLE ones, across all identities.
//
// A plain write replaces the key's deduplication table. A LINEARIZABLE write that is between two
// Paxos rounds then cannot learn whether it took effect, and fails with the outcome `unknown`.
// Transactions need no turn, because their outcome is in a separate record.

import { viewOf } from '../../src/client/internal.js';
import { toLatin1 } from '../../src/core/bytes.js';
import { LONG_SILENCE_MS } from '../../src/core/load/tuning.js';
import type { Consistency, Kv } from '../../src/index.js';
import type { CancelTimer, Timers } from '../../src/io/ports/timers.js';

/** Writes of one key and one kind, which run together. */
class Turn {
  /** The writes that have neither ended nor become stuck. */
  unfinished = 0;
  /** Undefined once the turn has started. */
  waiters: (() => void)[] | undefined;
  next: Turn | undefined;
  cancelTimeout: CancelTimer | undefined;

  constructor(readonly isLinearizable: boolean) {}
}

export class WriteTurns {
  /** The running turn of each key. At most one turn of each kind waits behind it. */
  readonly #running = new Map<string, Turn>();

  constructor(private readonly timers: Timers) {}

  /**
   * Calls `write` in its turn. It must use the Kv that it is given, which gives up the turn if the
   * write cannot reach its replicas. `level` defaults to that of `kv`.
   */
  async run<V, R>(
    kv: Kv<V>,
    key: Uint8Array,
    level: Consistency | undefined,
    write: (kv: Kv<V>) => Promise<R>,
  ): Promise<R> {
    const view = viewOf(kv);
    const name = toLatin1(key);
    const turn = this.#findTurn(name, (level ?? view.profile.write.level) === 'LINEARIZABLE');
    const { waiters } = turn;
    turn.unfinished++;
    if (waiters !== undefined) await new Promise<void>((resolve) => waiters.push(resolve));
    let hasLeft = false;
    const leave = (): void => {
      if (hasLeft) return;
      hasLeft = true;
      if (--turn.unfinished === 0) this.#end(name, turn);
    };
    try {
      return await write(view.withPlan({ onWaitingForReplicas: leave }).toKv());
    } finally {
      leave();
    }
  }

  #findTurn(name: string, isLinearizable: boolean): Turn {
    let running = this.#running.get(name);
    if (running === undefined) this.#running.set(name, (running = new Turn(isLinearizable)));
    // The running turn takes no more writes once another one waits, so neither kind can starve.
    const first = running.next ?? running;
    if (first.isLinearizable === isLinearizable) return first;
    if (first.next === undefined) {
      first.next = new Turn(isLinearizable);
      first.next.waiters = [];
      this.#limit(name, running);
    }
    return first.next;
  }

  /** A write may be slow for a reason that others do not share, such as its role's rate limit. */
  #limit(name: string, turn: Turn): void {
    turn.cancelTimeout ??= this.timers.after(LONG_SILENCE_MS, () => this.#end(name, turn));
  }

  #end(name: string, turn: Turn): void {
    if (this.#running.get(name) !== turn) return;
    turn.cancelTimeout?.();
    const { next } = turn;
    if (next === undefined) return void this.#running.delete(name);
    this.#running.set(name, next);
    for (const start of next.waiters ?? []) start();
    turn.next = next.waiters = undefined;
    if (next.next !== undefined) this.#limit(name, next);
  }
}
