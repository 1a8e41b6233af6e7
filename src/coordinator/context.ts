// The dependencies and shared state of a coordinator, the part of a node that executes client
// requests across replicas. `NodeCoordinator` builds one context and passes it to every operation.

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
import type { NodeResponse } from '../io/messages/link.js';
import type { RouteTable } from './routes.js';
import type { RequestTarget } from './validation.js';

/** What the node supplies when it creates its coordinator. */
export interface CoordinatorOptions extends PeerStateOptions {
  /** Scan tokens are valid only in this cluster. */
  readonly clusterId: string;
  /**
   * Returns the current assignment of partitions to members. The result is a new object whenever
   * the member list changes.
   */
  readonly placement: () => Placement;
  readonly timers: Timers;
  readonly random: Random;
  readonly limits: Limits;
  /** The clock skew that the cluster tolerates. */
  readonly maxDriftMs: number;
  /**
   * Returns a new version from the node's hybrid logical clock, above all versions that the clock
   * has issued or observed. Rejects with a KvError.
   */
  readonly stamp: () => Promise<Version>;
  /** Advances the node's hybrid logical clock to a version, so that later stamps are above it. */
  readonly observe: (version: Version) => void;
  /** Whether the node's clock is so far from its peers that the node must not coordinate writes. */
  readonly isQuarantined: () => boolean;
  /** Whether a node is known to be out of disk space. By default, no node is. */
  readonly isDiskFull?: (nodeId: string) => boolean;
  /** Asks `holder`, which has a write on disk, to keep a hint for `nodeId`, which missed it. */
  readonly keepHint?: (nodeId: string, key: Uint8Array, holder: string) => void;
  /** Tracks which replicas have lost data. By default, no replica ever does. */
  readonly incarnations?: IncarnationChanges;
  /**
   * The features that the cluster has finalized (enabled after an upgrade). Transactions require
   * this, because a node of an earlier release could overwrite an intent.
   */
  readonly features?: Pick<NodeFeatures, 'own' | 'isNew'>;
  /** Returns the features that a member's release supports. By default, they are unknown. */
  readonly knownBy?: NodeFeatures['knownBy'];
  /** Reports how long each lock record on the local replica has been unchanged. */
  readonly lockAges?: Pick<LockAges, 'peek'>;
  /** The tombstone GC horizon that this node has committed for a partition. Default: none. */
  readonly horizonOf?: (partition: number) => Uint8Array;
  /** The local replica's list of recently changed keys. Without it, watches are refused. */
  readonly changes?: ChangeBuffer;
  /** Whether a write to the local disk has taken longer than usual, and longer than `minMs`. */
  readonly isDiskStalled?: (minMs: number) => boolean;
  readonly inFlight?: InFlightBounds;
  /**
   * Estimates the size of a key's record before it is read. By default, all records count as small.
   */
  readonly sizes?: RecordSizes;
}

/** The options and state that all operations of a coordinator share. */
export interface CoordinatorContext extends Omit<CoordinatorOptions, 'inFlight'> {
  readonly incarnations: IncarnationChanges;
  readonly inFlight: InFlight;
  readonly hedging: HedgePolicy;
  readonly counters: CoordinatorCounters;
  /** Returns the replicas of each partition under the current placement. */
  readonly routes: () => RouteTable;
  readonly rounds: PaxosFallback;
  readonly intents: IntentHandler;
}

/** The deadline and trace context that all steps of one request share. */
export interface RequestScope {
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  /**
   * The time at which the request's Paxos rounds are canceled, even before the deadline. It may be
   * set while they run.
   */
  readonly abandonAtMs?: number;
}

/**
 * A request that is blocked by an intent, which is a transaction's provisional write that locks a
 * key.
 */
export interface IntentWaiter {
  /** When the request was first blocked, on the monotonic clock. */
  readonly blockedAtMs: number;
  /** The intent that the request wants to place, if it is itself a transaction. */
  readonly ownIntent?: Pick<Intent, 'startedWallMs' | 'decisionKey'> | undefined;
  /** How long a slow commit currently takes, judging by the round trips to a majority. */
  readonly commitMs?: number;
}

/** Handles requests that find a transaction's intent on their key. */
export interface IntentHandler {
  /** Completes a read that found a record with an intent, and responds to its caller. */
  completeRead(operation: Operation, response: NodeResponse): void;
  /**
   * Waits until the intent's transaction commits or aborts, and aborts it if that takes too long.
   * Rejects with a KvError.
   */
  waitFor(intent: Intent, waiter: IntentWaiter, scope: RequestScope): Promise<Decision>;
}

/**
 * Takes over plain (non-Paxos) requests that a promised ballot has blocked, and runs them as Paxos
 * rounds.
 */
export interface PaxosFallback {
  read(target: RequestTarget): void;
  /**
   * `outcome` says whether the plain attempt may have taken effect. `above` is a version from a
   * faulty clock that a replica holds, which the ballot must exceed.
   */
  write(target: RequestTarget, outcome: Outcome, above?: Uint8Array): void;
}

/** Responds to the operation. If the record has an intent, the intent handler responds instead. */
export function respondToOperation(
  context: CoordinatorContext,
  operation: Operation,
  response: NodeResponse,
): void {
  if (response.record === undefined || !hasIntent(response.record)) operation.onResponse(response);
  else context.intents.completeRead(operation, response);
}
