import type { RecordSizes } from '../core/record-sizes.js';
import type { Placement } from '../core/cluster/placement.js';
import type { Limits } from '../core/limits.js';
import type { Outcome } from '../core/errors.js';
import { hasIntent } from '../core/records/record.js';
import type { Version } from '../core/records/version.js';
import type { Random } from '../io/ports/random.js';
import type { Timers } from '../io/ports/timers.js';
import type { ChangeBuffer } from '../replica/commit/change-buffer.js';
import type { NodeFeatures } from '../replica/membership/node-features.js';
import type { LockAges } from '../replica/paxos/lock-ages.js';
import type { InFlight, InFlightBounds } from './in-flight.js';
import type { IncarnationChanges } from './incarnations.js';
import type { HedgePolicy } from './hedge-policy.js';
import type { PeerStateOptions } from './peer-state.js';
import type { CoordinatorCounters, Operation } from './request.js';
import type { Decision } from '../core/transactions/decision.js';
import type { Intent } from '../core/transactions/intent.js';
import type { NodeAnswer } from '../io/messages/link.js';
import type { RouteTable } from './routes.js';
import type { Target } from './validation.js';

export interface CoordinatorOptions extends PeerStateOptions {
  /** Scan tokens are valid only in this cluster. */
  readonly clusterId: string;
  /** The placement in force. It is a new object whenever the member list changes. */
  readonly placement: () => Placement;
  readonly timers: Timers;
  readonly random: Random;
  readonly limits: Limits;
  readonly maxDriftMs: number;
  /** Returns a stamp above all that the node's clock has issued or seen. Rejects with a KvError. */
  readonly stamp: () => Promise<Version>;
  /** Moves the node's clock up to an answered version, so that later stamps are above it. */
  readonly observe: (version: Version) => void;
  /** Whether the node's clock is so wrong that the node may not coordinate writes. */
  readonly quarantined: () => boolean;
  /** Whether a node is known to take no new data. Default: none is. */
  readonly isDiskFull?: (nodeId: string) => boolean;
  /** Asks `holder`, which has a write on disk, to keep a hint for `nodeId`, which missed it. */
  readonly keepHint?: (nodeId: string, key: Uint8Array, holder: string) => void;
  /** Default: no replica ever loses data. */
  readonly incarnations?: IncarnationChanges;
  /** What is finalized. Until transactions are, an earlier release could write over an intent. */
  readonly features?: Pick<NodeFeatures, 'own' | 'isNew'>;
  /** The features of a member's release. Default: they are not known. */
  readonly knownBy?: NodeFeatures['knownBy'];
  /** The ages of the locks on the node's own replica. */
  readonly lockAges?: Pick<LockAges, 'peek'>;
  /** The tombstone GC horizon that this node has committed for a partition. Default: none. */
  readonly horizonOf?: (partition: number) => Uint8Array;
  /** The change buffer of the node's own replica. Without it, watches are refused. */
  readonly changes?: ChangeBuffer;
  /** Whether a write to the node's own disk has taken longer than usual, and than `leastMs`. */
  readonly isDiskStalled?: (leastMs: number) => boolean;
  readonly inFlight?: InFlightBounds;
  /** Default: all records count as small. */
  readonly sizes?: RecordSizes;
}

/** What all operations of a coordinator share. */
export interface Context extends Omit<CoordinatorOptions, 'inFlight'> {
  readonly incarnations: IncarnationChanges;
  readonly inFlight: InFlight;
  readonly hedging: HedgePolicy;
  readonly counters: CoordinatorCounters;
  /** The routes of the placement in force. */
  readonly routes: () => RouteTable;
  readonly rounds: Rounds;
  readonly intents: Intents;
}

/** What the parts of one request share. */
export interface Scope {
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  /** When its rounds end although the deadline has not come. It may be set while they run. */
  readonly abandonAtMs?: number;
}

/** A request that is blocked by an intent. */
export interface IntentWaiter {
  /** When the request was first blocked, on the monotonic clock. */
  readonly blockedAtMs: number;
  /** The intent that the request wants to place, if it is itself a transaction. */
  readonly ownIntent?: Pick<Intent, 'startedWallMs' | 'decisionKey'> | undefined;
  /** How long a slow commit currently takes, judging by the round trips to a majority. */
  readonly commitMs?: number;
}

/** What requests do when they meet the intent of a transaction. */
export interface Intents {
  /** Takes over a read whose answer has a record with an intent. */
  answerRead(operation: Operation, answer: NodeAnswer): void;
  /** Waits for the decision, and aborts the transaction if none comes. Rejects with a KvError. */
  waitFor(intent: Intent, waiter: IntentWaiter, scope: Scope): Promise<Decision>;
}

/** Takes over plain requests that a promised ballot has blocked, and runs them as Paxos rounds. */
export interface Rounds {
  read(target: Target): void;
  /**
   * `outcome` says whether the plain attempt may have taken effect. `above` is a version from a
   * wrong clock that a replica holds: the ballot must exceed it.
   */
  write(target: Target, outcome: Outcome, above?: Uint8Array): void;
}

/** Answers the operation. If the record has an intent, its transaction decides what is read. */
export function answerWith(context: Context, operation: Operation, answer: NodeAnswer): void {
  if (answer.record === undefined || !hasIntent(answer.record)) operation.onAnswer(answer);
  else context.intents.answerRead(operation, answer);
}
