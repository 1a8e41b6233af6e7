// The interface of the coordinator, the part of a node that executes client requests across
// replicas. The node's server calls it, and `NodeCoordinator` implements it.

import type { CallSignal } from '../core/cancellation.js';
import type { Version } from '../core/records/version.js';
import type { NodeCall, PageResponse, PageRequest } from '../io/messages/link.js';
import type { ReplicaCopy } from '../io/messages/peer.js';

/** One request to coordinate. The caller passes its own object, so a request needs no closures. */
export interface Operation extends Omit<NodeCall, 'timeoutMs'> {
  /** The deadline, on the node's monotonic clock. */
  readonly deadlineMs: number;
  /**
   * For internal reads: returns the record as stored, even if it carries a transaction's
   * provisional write (an intent).
   */
  readonly keepsIntent?: boolean;
  /**
   * For internal reads: fails with STALE instead of waiting for an overdue call to a replica that
   * may have `minVersion`.
   */
  readonly prefersStale?: boolean;
}

/**
 * Executes requests: sends them to replicas, counts the responses, repairs stale copies, and
 * responds.
 */
export interface Coordinator {
  /**
   * Validates and executes the operation. Calls `operation.onResponse` exactly once, possibly
   * before this method returns. The operation's buffers must never be reused, because they may
   * still be sent to replicas after the response.
   */
  execute(operation: Operation): void;
  /**
   * Responds with CANCELLED immediately, and sends no further calls. Does nothing if the operation
   * has completed.
   */
  cancel(operation: Operation): void;
  /**
   * Reads one page of a scan, watch or snapshot. `deadlineMs` is on the node's monotonic clock, and
   * replaces the timeout in the request.
   */
  page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageResponse>;
  /** Returns each replica's copy of a key, in the order of the preference list, for debugging. */
  explain(key: Uint8Array, deadlineMs: number): Promise<readonly ReplicaCopy[]>;
  /**
   * Returns a version for a request that arrived without one. It may wait for the disk, because the
   * node stores an upper bound of the versions it issues, so that they never go back after a
   * restart.
   */
  stamp(): Promise<Version>;
}

export interface CoordinatorCounters {
  readonly inFlight: number;
  writes: number;
  reads: number;
  /** The number of scan pages, not of whole scans. */
  scans: number;
  /** CASPaxos rounds, for LINEARIZABLE requests and for others that a promised ballot blocked. */
  rounds: number;
  /** Read repairs. */
  repairs: number;
  hedges: number;
  /** Requests refused with OVERLOADED. */
  shed: number;
  /** Writes refused because the client's timestamp was too far from this node's clock. */
  driftRefusals: number;
}
