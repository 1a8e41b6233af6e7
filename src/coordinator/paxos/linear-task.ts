import type { Outcome } from '../../core/errors.js';
import type { LinearChange } from '../../core/paxos/linear-decision.js';
import type { Version } from '../../core/records/version.js';
import type { ResolvedAttempts } from '../../core/transactions/intents/intent.js';
import type { TransactionStep } from '../../core/transactions/intents/proposals.js';
import type { RequestScope } from '../context.js';
import type { PeerState } from '../peers/peer-state.js';
import type { Route } from '../peers/routes.js';
import type { RequestTarget } from '../validation.js';

/**
 * The description of a request that needs CASPaxos rounds on one key. `LinearRounds` builds it, and
 * `LinearOperation` executes it.
 */
export interface LinearTask {
  /**
   * The operation and its replicas. Some requests at other consistency levels also need a round.
   * They must meet their own level as well as reach a majority.
   */
  readonly target: RequestTarget;
  /** The request id, by which retries are deduplicated. Reads use the zero version. */
  readonly id: Version;
  readonly change: LinearChange;
  /** Whether an earlier attempt at the request may have taken effect. Default: `none`. */
  readonly outcome?: Outcome;
  /**
   * A version (16 bytes) that the ballot must exceed, because replicas would refuse it otherwise.
   */
  readonly ballotMustExceed?: Uint8Array | undefined;
  /** Set if the task is a step of a transaction. */
  readonly transaction?: StepOptions | undefined;
  /** The enclosing request, if the task is one of its steps. */
  readonly scope?: RequestScope | undefined;
}

/**
 * Describes one step of a transaction. Each step is a Paxos write to one key. The task's `change`
 * is then `read`, and `step` says what to write instead. A transaction does this:
 *
 * 1. It locks each key with an intent.
 * 2. It writes its decision.
 * 3. It *resolves* each intent, replacing it with the key's final value.
 */
export interface StepOptions {
  /** What the round does to the key. */
  readonly step: TransactionStep;
  /** The version that all ballots must exceed. */
  readonly ballotMustExceed: Version;
  /** A plain write that the key's replicas may all lack, and that the round must not miss. */
  readonly missedWrite?: Uint8Array | undefined;
  /** The transactions known to have committed or aborted. The round may resolve their intents. */
  readonly resolved?: ResolvedAttempts | undefined;
  /**
   * If set, the first round uses this ballot and skips its prepare phase. That is safe only if no
   * lower ballot can have chosen a different value. For example, no ballot for a decision is lower
   * than the transaction's id.
   */
  readonly firstBallot?: Version | undefined;
  /**
   * Set for the recovery of a stage: the replicas that run the round. The ballots then do not come
   * from the clock, because a node whose clock is wrong must still unlock its keys.
   */
  readonly recoverOn?: Route | undefined;
  /**
   * With `firstBallot`: the key's current record, which a prepare phase would have fetched. It must
   * already be chosen. Default: the key has no record.
   */
  readonly base?: Uint8Array | undefined;
  /**
   * For a step that writes the decision at `firstBallot`: called when the decision is one accept
   * short of a majority. The transaction can then start to resolve its intents early.
   */
  readonly onAlmostChosen?: ((decision: AlmostChosen) => void) | undefined;
  /**
   * For a step that resolves an intent early, at `firstBallot`: the decision that `onAlmostChosen`
   * reported. A replica stores the value only if it has accepted that decision too, which completes
   * the majority. If this ballot fails, the step fails without trying another.
   */
  readonly almostChosen?: AlmostChosen | undefined;
}

/**
 * A transaction's decision that is one accept short of a majority. With three replicas, only n1 has
 * accepted it. It becomes final as soon as n2 or n3 accepts it (core/paxos/accept-guard.ts).
 */
export interface AlmostChosen {
  /** The key of the decision record. */
  readonly key: Uint8Array;
  /** The header of that record, by which a replica checks that it has accepted the same one. */
  readonly header: Uint8Array;
  /** The replicas of the decision record. */
  readonly route: Route;
  /**
   * The replicas that have accepted it: this node and others in its zone, one less than a majority.
   */
  readonly near: readonly PeerState[];
  /**
   * The count of known replica data losses (`IncarnationChanges.version`) when the round began. If
   * the count has changed, a near replica may have lost the decision.
   */
  readonly incarnationsVersion: number;
}
