import type { CallSignal } from '../core/cancellation.js';
import type { Version } from '../core/records/version.js';
import type { NodeCall, PageAnswer, PageRequest } from '../io/messages/link.js';
import type { ReplicaCopy } from '../io/messages/peer.js';

/** One request to coordinate. The caller passes its own object, so a request needs no closures. */
export interface Operation extends Omit<NodeCall, 'timeoutMs'> {
  /** Time on the node's monotonic clock. */
  readonly deadlineMs: number;
  /** For the node's own reads: the record is answered as it is, even with an intent. */
  readonly keepsIntent?: boolean;
  /** For the node's own reads: STALE is better than a wait for a silent node's `minVersion`. */
  readonly prefersStale?: boolean;
}

/** Carries out requests: sends them to replicas, counts answers, repairs, and answers. */
export interface Coordinator {
  /**
   * Validates the operation and carries it out. Calls `operation.onAnswer` exactly once, possibly
   * before this returns. The bytes of the operation must never be reused: they may still be sent
   * after the answer.
   */
  execute(operation: Operation): void;
  /** Answers CANCELLED at once and sends nothing more. Does nothing after the answer. */
  cancel(operation: Operation): void;
  /** `deadlineMs` is on the node's monotonic clock. It replaces the timeout in the request. */
  page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageAnswer>;
  /** Asks each replica of a key what it holds, in the order of the preference list. */
  explain(key: Uint8Array, deadlineMs: number): Promise<readonly ReplicaCopy[]>;
  /** A version for a request that came without one. May wait until the clock bound is on disk. */
  stamp(): Promise<Version>;
}

export interface CoordinatorCounters {
  readonly inFlight: number;
  writes: number;
  reads: number;
  /** Pages, not whole scans. */
  scans: number;
  /** CASPaxos rounds, for LINEARIZABLE requests and for plain ones that met a promise. */
  rounds: number;
  /** Read repairs. */
  repairs: number;
  hedges: number;
  /** Requests refused with OVERLOADED. */
  shed: number;
  driftRefusals: number;
}
