import type { Outcome } from '../../core/errors.js';
import type { LinearChange } from '../../core/paxos/linear-decision.js';
import type { Version } from '../../core/records/version.js';
import type { ResolvedAttempts } from '../../core/transactions/intent.js';
import type { Step } from '../../core/transactions/proposals.js';
import type { Scope } from '../context.js';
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
}
