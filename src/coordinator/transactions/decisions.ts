import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import { higherVersion, type Version } from '../../core/records/version.js';
import {
  ABORTED,
  decisionIn,
  idIn,
  type Decide,
  type Decision,
} from '../../core/transactions/decision.js';
import { sleep } from '../../io/timers.js';
import type { Context, Scope } from '../context.js';
import type { KeyCalls } from './key-calls.js';

/** Between two looks. A transaction that is alive is decided within a few milliseconds. */
const PAUSE: Backoff = { baseMs: 1, maxMs: 20 };

interface Wish extends Omit<Decide, 'kind'> {
  readonly above?: Version | undefined;
  readonly firstBallot?: Version | undefined;
}

/** Reads and writes decisions, each under its `key`. All methods reject with a KvError. */
export class Decisions {
  constructor(
    private readonly context: Context,
    private readonly calls: KeyCalls,
  ) {}

  /**
   * The chosen decision. Undefined if there is none yet, or none any more. It asks for no promise,
   * which would cost the transaction its first ballot.
   */
  async look(key: Uint8Array, scope: Scope): Promise<Decision | undefined> {
    return decisionIn(key, (await this.calls.read(key, scope)).record);
  }

  /** Resolves with the chosen decision. That is the wish, unless another was there first. */
  async decide(
    key: Uint8Array,
    { above, firstBallot, ...wish }: Wish,
    scope: Scope,
  ): Promise<Decision> {
    const id = idIn(key);
    const step = { kind: 'decide', ...wish } as const;
    // No ballot that decides may be below the id, which the first attempt uses without a prepare.
    const terms = { step, above: higherVersion(id, above ?? id), firstBallot };
    return decisionIn(key, await this.calls.round(key, terms, scope)) as Decision;
  }

  /** Waits for the decision until `untilMs` on the monotonic clock. Then aborts the transaction. */
  async waitFor(key: Uint8Array, untilMs: number, scope: Scope): Promise<Decision> {
    const { clock, timers } = this.context;
    for (let looks = 0; clock.monotonicMs() < untilMs; looks++) {
      const decision = await this.look(key, scope);
      if (decision !== undefined) return decision;
      const leftMs = Math.max(untilMs - clock.monotonicMs(), 1);
      await sleep(timers, Math.min(backoffMs(PAUSE, looks, 1), leftMs));
    }
    return this.decide(key, { wish: ABORTED }, scope);
  }
}
