import { backoffMs } from '../../core/load/backoff.js';
import { higherVersion, type Version } from '../../core/records/version.js';
import {
  ABORTED,
  decodeDecision,
  readTransactionId,
  type DecideStep,
  type Decision,
} from '../../core/transactions/decision.js';
import { MAX_REREADS, POLL_BACKOFF } from '../../core/load/tuning.js';
import { sleep } from '../../io/ports/timers.js';
import type { CoordinatorContext, RequestScope } from '../context.js';
import type { StepOptions } from '../paxos/linear-task.js';
import type { KeyCalls } from './key-calls.js';

/** Makes `backoffMs` return the full pause instead of a random fraction of it. */
const NO_JITTER = 1;
const MIN_PAUSE_MS = 1;

/** The decision to propose, and the options of the Paxos round that proposes it. */
interface DecideOptions
  extends Omit<DecideStep, 'kind'>, Pick<StepOptions, 'firstBallot' | 'onAlmostChosen'> {
  /** A version that the round's ballot must exceed, in addition to the transaction id. */
  readonly ballotMustExceed?: Version | undefined;
}

/**
 * Reads and writes decisions. A decision is the record that states whether a transaction committed
 * or aborted. It is stored under a reserved key (`key` below), and only Paxos rounds write it. All
 * methods reject with a KvError.
 */
export class Decisions {
  constructor(
    private readonly context: CoordinatorContext,
    private readonly calls: KeyCalls,
  ) {}

  /**
   * Reads the chosen decision, if one exists and has not been dropped. It sends no prepare,
   * which would preempt the transaction's first ballot.
   */
  async read(key: Uint8Array, scope: RequestScope): Promise<Decision | undefined> {
    return decodeDecision(key, (await this.calls.read(key, scope)).record);
  }

  /** Proposes a decision and returns the chosen one, which differs if another came first. */
  async decide(
    key: Uint8Array,
    { ballotMustExceed, firstBallot, onAlmostChosen, ...decide }: DecideOptions,
    scope: RequestScope,
  ): Promise<Decision> {
    const id = readTransactionId(key);
    const step = { kind: 'decide', ...decide } as const;
    // The transaction's first attempt uses the id itself as its ballot and skips the prepare. That
    // is safe only if no lower ballot ever decides.
    const options = {
      step,
      ballotMustExceed: higherVersion(id, ballotMustExceed ?? id),
      firstBallot,
      onAlmostChosen,
    };
    return decodeDecision(key, await this.calls.round(key, options, scope)) as Decision;
  }

  /**
   * Polls for the decision until `abortAtMs` on the monotonic clock, and then aborts the
   * transaction. If a member is unresponsive, it may be the transaction's coordinator, so the wait
   * can end as early as `earliestAbortMs`.
   */
  async waitFor(
    key: Uint8Array,
    abortAtMs: number,
    earliestAbortMs: number,
    scope: RequestScope,
  ): Promise<Decision> {
    const { clock, timers } = this.context;
    for (let polls = 0; clock.monotonicMs() < abortAtMs; polls++) {
      const decision = await this.read(key, scope);
      if (decision !== undefined) return decision;
      // A decision usually comes within the first few polls, so only then probe the members.
      if (
        polls >= MAX_REREADS &&
        this.#isAnyMemberUnresponsive() &&
        clock.monotonicMs() >= earliestAbortMs
      )
        break;
      const remainingMs = Math.max(abortAtMs - clock.monotonicMs(), MIN_PAUSE_MS);
      await sleep(timers, Math.min(backoffMs(POLL_BACKOFF, polls, NO_JITTER), remainingMs));
    }
    return this.decide(key, { proposed: ABORTED }, scope);
  }

  /**
   * Whether any member is unresponsive. It also probes the members, so that the next call has
   * current information.
   */
  #isAnyMemberUnresponsive(): boolean {
    const nowMs = this.context.clock.monotonicMs();
    const { members, placement } = this.context.routes();
    for (const peer of members) peer.probe(placement.version);
    return members.some(
      (peer) =>
        !peer.local && (peer.isAvoided(nowMs) || peer.unavailableReason(nowMs) !== undefined),
    );
  }
}
