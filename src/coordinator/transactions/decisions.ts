import { backoffMs } from '../../core/load/backoff.js';
import { higherVersion, type Version } from '../../core/records/version.js';
import {
  ABORTED,
  decodeDecision,
  readTransactionId,
  type Decide,
  type Decision,
} from '../../core/transactions/decision.js';
import { MAX_REREADS, POLL_BACKOFF } from '../../core/load/tuning.js';
import { sleep } from '../../io/ports/timers.js';
import type { Context, Scope } from '../context.js';
import type { StepOptions } from '../paxos/linear-task.js';
import type { KeyCalls } from './key-calls.js';

interface DecideOptions
  extends Omit<Decide, 'kind'>, Pick<StepOptions, 'firstBallot' | 'onAlmostChosen'> {
  readonly above?: Version | undefined;
}

/**
 * Reads and writes decisions. A decision is the record that states whether a transaction committed
 * or aborted. It is stored under a reserved key (`key` below), and only Paxos rounds write it. All
 * methods reject with a KvError.
 */
export class Decisions {
  constructor(
    private readonly context: Context,
    private readonly calls: KeyCalls,
  ) {}

  /**
   * Reads the chosen decision, if one exists and has not been dropped. It sends no prepare,
   * which would preempt the transaction's first ballot.
   */
  async read(key: Uint8Array, scope: Scope): Promise<Decision | undefined> {
    return decodeDecision(key, (await this.calls.read(key, scope)).record);
  }

  /** Proposes a decision and returns the chosen one, which differs if another came first. */
  async decide(
    key: Uint8Array,
    { above, firstBallot, onAlmostChosen, ...decide }: DecideOptions,
    scope: Scope,
  ): Promise<Decision> {
    const id = readTransactionId(key);
    const step = { kind: 'decide', ...decide } as const;
    // No ballot that decides may be below the id, which the first attempt uses without a prepare.
    const options = { step, above: higherVersion(id, above ?? id), firstBallot, onAlmostChosen };
    return decodeDecision(key, await this.calls.round(key, options, scope)) as Decision;
  }

  /**
   * Polls for the decision until `abortAtMs` on the monotonic clock, and then aborts the
   * transaction. If a member is unresponsive, it may be the transaction's coordinator, so the wait
   * can end as early as `earliestAbortMs`.
   */
  async waitFor(
    key: Uint8Array,
    untilMs: number,
    earliestMs: number,
    scope: Scope,
  ): Promise<Decision> {
    const { clock, timers } = this.context;
    for (let polls = 0; clock.monotonicMs() < untilMs; polls++) {
      const decision = await this.read(key, scope);
      if (decision !== undefined) return decision;
      if (polls >= MAX_REREADS && this.#isMemberAway() && clock.monotonicMs() >= earliestMs) break;
      const leftMs = Math.max(untilMs - clock.monotonicMs(), 1);
      await sleep(timers, Math.min(backoffMs(POLL_BACKOFF, polls, 1), leftMs));
    }
    return this.decide(key, { proposed: ABORTED }, scope);
  }

  /**
   * Whether any member is unresponsive. It also probes the members, so that the next call has
   * current information.
   */
  #isMemberAway(): boolean {
    const nowMs = this.context.clock.monotonicMs();
    const { members, placement } = this.context.routes();
    for (const peer of members) peer.probe(placement.version);
    return members.some(
      (peer) => !peer.local && (peer.isAvoided(nowMs) || peer.obstacle(nowMs) !== undefined),
    );
  }
}
