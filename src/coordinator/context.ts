import type { HedgeBudget } from '../core/load/hedge-budget.js';
import type { Outcome } from '../core/errors.js';
import type { Version } from '../core/records/version.js';
import type { Clock } from '../io/clock.js';
import type { Timers } from '../io/timers.js';
import type { Level } from './validation.js';
import type { InFlight } from './in-flight.js';
import type { CoordinatorCounters, Operation } from './request.js';
import type { Route } from './routes.js';
import type { Decision } from '../core/transactions/decision.js';
import type { Intent } from '../core/transactions/intent.js';
import type { NodeAnswer } from '../io/link.js';

/**
 * Which replicas have lost data while this node was running.
 *
 * A replica that lost data may no longer hold what it answered before. No coordinator may combine
 * answers from before and after the data loss. The argument is in core/cluster/replica-groups.ts.
 */
export interface IncarnationChanges {
  /** Grows whenever a replica is found to have a new incarnation. */
  readonly version: number;
  /** The {@link version} at which this replica's last change was found. */
  changedAt(nodeId: string): number;
}

/** What all operations of a coordinator share. */
export interface Context {
  readonly nodeId: string;
  readonly incarnations: IncarnationChanges;
  readonly clock: Clock;
  readonly maxDriftMs: number;
  readonly timers: Timers;
  readonly inFlight: InFlight;
  readonly hedges: HedgeBudget;
  readonly counters: CoordinatorCounters;
  readonly observe: (version: Version) => void;
  readonly keepHint: (nodeId: string, key: Uint8Array, holder: string) => void;
  /** Returns a stamp above all that the node's clock has issued or seen. Rejects with a KvError. */
  readonly stamp: () => Promise<Version>;
  readonly rounds: Rounds;
  readonly intents: Intents;
}

/** What the parts of one request share. */
export interface Scope {
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
}

/** How long a write waits for transactions, before it aborts those in its way. */
export const PATIENCE_MS = 200;

/** A request that cannot go on because of an intent. */
export interface Waiter {
  /** When the request first met an intent, on the monotonic clock. */
  readonly sinceMs: number;
  /** Set if the request is itself a transaction. */
  readonly own?: Pick<Intent, 'sinceMs' | 'decisionKey'> | undefined;
  /** How long a slow round trip to a majority takes at present. */
  readonly roundTripMs?: number;
}

/** What requests do when they meet the intent of a transaction. */
export interface Intents {
  /** Takes over a read whose answer has a record with an intent. */
  answerRead(operation: Operation, answer: NodeAnswer): void;
  /** Waits for the decision, and aborts the transaction if none comes. Rejects with a KvError. */
  waitFor(intent: Intent, waiter: Waiter, scope: Scope): Promise<Decision>;
}

/**
 * Retries, as a CASPaxos round, a plain request that a promised ballot blocked.
 */
export interface Rounds {
  /** A read whose replicas differ and can't simply be made equal. Takes over the operation. */
  read(operation: Operation, keyHash: number, route: Route, level: Level): void;
  /**
   * A write that replicas refused because of a promise or a record of a round. Takes over the
   * operation.
   *
   * `outcome` says whether the plain attempt may have taken effect. `above` is a version from a
   * wrong clock that a replica holds: the round must exceed it.
   */
  write(
    operation: Operation,
    keyHash: number,
    route: Route,
    level: Level,
    outcome: Outcome,
    above?: Uint8Array,
  ): void;
}
