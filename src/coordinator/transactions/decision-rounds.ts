import { backoffMs, NO_JITTER } from '../../core/load/backoff.js';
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
import type { KeyOperations } from './key-operations.js';

const MIN_PAUSE_MS = 1;

/**
 * The decision to propose (`proposed`), and the options of the Paxos round that proposes it.
 *
 * - `firstBallot`: a ballot with which the round may skip its prepare phase.
 * - `recoverOn`: for the recovery of an abandoned stage, the replicas that run the round.
 * - `onAlmostChosen`: called when the decision lacks only one accept of a majority.
 */
interface DecideOptions
  extends
    Omit<DecideStep, 'kind'>,
    Pick<StepOptions, 'firstBallot' | 'onAlmostChosen' | 'recoverOn'> {
  /** A version that the round's ballot must exceed, in addition to the transaction id. */
  readonly ballotMustExceed?: Version | undefined;
}

/**
 * Reads and writes decisions. A decision is stored under a reserved key (`key` below), and only
 * Paxos rounds write it.
 *
 * The transaction's coordinator calls `decide`. A request that finds a key locked by the
 * transaction calls `waitFor`, through `context.intents`. Each method's `scope` has the deadline
 * and the trace of the request that it works for. On failure, all methods reject with a KvError.
 */
export class DecisionRounds {
  constructor(
    private readonly context: CoordinatorContext,
    private readonly keyOperations: KeyOperations,
  ) {}

  /**
   * Reads the decision. Returns undefined if none is chosen yet, or if it has been cleaned up. The
   * read avoids a Paxos prepare, which would make the coordinator's own proposal fail.
   */
  async read(key: Uint8Array, scope: RequestScope): Promise<Decision | undefined> {
    return decodeDecision(key, (await this.keyOperations.read(key, scope)).record);
  }

  /** Proposes a decision and returns the chosen one, which differs if another came first. */
  async decide(key: Uint8Array, options: DecideOptions, scope: RequestScope): Promise<Decision> {
    return decodeDecision(key, await this.choose(key, options, scope)) as Decision;
  }

  /** Like {@link decide}, but returns the record of the decision. */
  choose(
    key: Uint8Array,
    { ballotMustExceed, firstBallot, onAlmostChosen, recoverOn, ...proposal }: DecideOptions,
    scope: RequestScope,
  ): Promise<Uint8Array> {
    const id = readTransactionId(key);
    const step = { kind: 'decide', ...proposal } as const;
    // The transaction's first attempt skips the prepare, and uses the transaction id as its ballot.
    // Skipping is safe only for the lowest ballot, so every other ballot must exceed the id.
    const options = {
      step,
      ballotMustExceed: higherVersion(id, ballotMustExceed ?? id),
      firstBallot,
      onAlmostChosen,
      recoverOn,
    };
    return this.keyOperations.writeStep(key, options, scope) as Promise<Uint8Array>;
  }

  /**
   * Polls for the decision until `abortAtMs` on the monotonic clock, and then proposes to abort the
   * transaction. Returns whichever decision is chosen.
   *
   * A member that is unavailable, silent or suspected may be the transaction's coordinator, which
   * would then never decide. So if there is such a member, the polling stops as early as
   * `earliestAbortMs`.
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
      // A decision usually comes within the first few polls, so the first polls send no probes.
      const shouldProbe = polls >= MAX_REREADS;
      const mayCoordinatorBeDown = shouldProbe && this.#mayAnyMemberBeDown();
      if (mayCoordinatorBeDown && clock.monotonicMs() >= earliestAbortMs) break;
      const remainingMs = Math.max(abortAtMs - clock.monotonicMs(), MIN_PAUSE_MS);
      await sleep(timers, Math.min(backoffMs(POLL_BACKOFF, polls, NO_JITTER), remainingMs));
    }
    return this.decide(key, { proposed: ABORTED }, scope);
  }

  /**
   * Probes all members in the background, and returns whether any is already unavailable, silent or
   * suspected. The results of these probes show in the next call.
   */
  #mayAnyMemberBeDown(): boolean {
    const nowMs = this.context.clock.monotonicMs();
    const { members, placement } = this.context.routes();
    for (const peer of members) peer.probe(placement.version);
    return members.some(
      (peer) =>
        !peer.local &&
        (peer.isSilentOrSuspected(nowMs) || peer.unavailableReason(nowMs) !== undefined),
    );
  }
}
