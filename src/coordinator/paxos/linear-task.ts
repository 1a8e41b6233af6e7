import type { Outcome } from '../../core/errors.js';
import type { LinearChange } from '../../core/paxos/linear-decision.js';
import type { Version } from '../../core/records/version.js';
import type { ResolvedAttempts } from '../../core/transactions/intent.js';
import type { Step } from '../../core/transactions/proposals.js';
import type { Scope } from '../context.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';
import type { Target } from '../validation.js';

/** A request that needs CASPaxos rounds. */
export interface LinearTask {
  /** A plain request must meet its own level as well as a majority. */
  readonly target: Target;
  readonly id: Version;
  readonly change: LinearChange;
  /** Whether an earlier attempt at the request may have taken effect. Default: `none`. */
  readonly outcome?: Outcome;
  /** Replicas refuse ballots at or below this version, 16 bytes. */
  readonly above?: Uint8Array | undefined;
  readonly transaction?: StepOptions | undefined;
  /** The request of which this is a step. */
  readonly scope?: Scope | undefined;
}

/** Makes a read one step of a transaction. */
export interface StepOptions {
  readonly step: Step;
  /** Ballots must be above this. */
  readonly above: Version;
  readonly resolved?: ResolvedAttempts | undefined;
  /**
   * The first round uses this ballot and skips its prepare. That is safe only if no lower ballot
   * can have chosen a different value.
   */
  readonly firstBallot?: Version | undefined;
  /** The chosen record on which `firstBallot` builds. Default: none. */
  readonly base?: Uint8Array | undefined;
  /** For a decision at `firstBallot`: called when all near replicas have accepted it, and no others. */
  readonly onAlmostChosen?: ((decision: AlmostChosen) => void) | undefined;
  /**
   * For a resolution at `firstBallot`: its decision, which may not be chosen yet. The accepts are
   * guarded by it, and the step fails instead of trying another ballot.
   */
  readonly almostChosen?: AlmostChosen | undefined;
}

/** A decision that any further replica completes by accepting it (core/paxos/guard.ts). */
export interface AlmostChosen {
  readonly key: Uint8Array;
  readonly header: Uint8Array;
  readonly route: Route;
  /** The replicas that have accepted it, one less than a majority. */
  readonly near: readonly PeerState[];
  /** `IncarnationChanges.version` at that time. If it has changed, one of them may have lost it. */
  readonly incarnationsVersion: number;
}
