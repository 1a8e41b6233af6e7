import type { Outcome } from '../../core/errors.js';
import type { LinearChange } from '../../core/paxos/linear-decision.js';
import type { Version } from '../../core/records/version.js';
import type { ResolvedAttempts } from '../../core/transactions/intent.js';
import type { TransactionStep } from '../../core/transactions/proposals.js';
import type { RequestScope } from '../context.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';
import type { RequestTarget } from '../validation.js';

/**
 * The description of a request that needs CASPaxos rounds on one key. `LinearRounds` builds it, and
 * `LinearOperation` executes it.
 */
export interface LinearTask {
  /**
   * The operation and its replicas. A request below LINEARIZABLE must meet its own consistency
   * level as well as reach a majority.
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
 * Turns a read task into one step of a transaction. A transaction first locks each key with an
 * intent (a provisional write), then writes its decision (commit or abort) to a record of its own,
 * and finally resolves each intent into its final value. Each of these steps is a Paxos write to
 * one key.
 */
export interface StepOptions {
  /** What the round does to the key. */
  readonly step: TransactionStep;
  /** The version that all ballots must exceed. */
  readonly ballotMustExceed: Version;
  /** The known outcomes of transaction attempts, with which the round may resolve their intents. */
  readonly resolved?: ResolvedAttempts | undefined;
  /**
   * The first round uses this ballot and skips its prepare. That is safe only if no lower ballot
   * can have chosen a different value.
   */
  readonly firstBallot?: Version | undefined;
  /** The chosen record on which `firstBallot` builds. Default: none. */
  readonly base?: Uint8Array | undefined;
  /**
   * For a step that writes the decision at `firstBallot`: called when the decision lacks one accept
   * of a majority (see {@link AlmostChosen}).
   */
  readonly onAlmostChosen?: ((decision: AlmostChosen) => void) | undefined;
  /**
   * For a step that resolves an intent at `firstBallot`: the decision, which may not be chosen yet.
   * A replica then stores the value only if it has accepted that decision, and the step fails
   * instead of trying another ballot.
   */
  readonly almostChosen?: AlmostChosen | undefined;
}

/**
 * A transaction's decision that lacks one accept of a majority, so that any further replica makes
 * it final by accepting it (core/paxos/accept-guard.ts).
 */
export interface AlmostChosen {
  /** The key of the decision record. */
  readonly key: Uint8Array;
  /** The header of that record, by which a replica checks that it has accepted the same one. */
  readonly header: Uint8Array;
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
