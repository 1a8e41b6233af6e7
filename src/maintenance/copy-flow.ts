// Flow control for copying records between replicas, shared by hinted handoff and anti-entropy.
//
// 1. The owner calls `pump` whenever there may be keys to copy.
// 2. While the limits allow, `pump` takes a key from `options.next`, and reads it from the source.
// 3. `onRead` sends the record to the receiver.
// 4. `onApplied` adjusts the *window* (the number of copies that may be in flight), reports the
//    result to `options.onEnd`, and pumps again.

import type { KeyHash } from '../core/cluster/key-groups.js';
import { NO_BYTES } from '../core/bytes.js';
import { AimdWindow } from '../core/load/aimd-window.js';
import { NO_HORIZON } from '../core/records/horizon.js';
import type { ErrorCode } from '../core/errors.js';
import type { Clock } from '../io/ports/clock.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type ApplyCall,
  type Peer,
  type ReadResponse,
  type ReadCall,
  type ReplicaFailure,
} from '../io/messages/peer.js';
import type { Pacer } from './pace.js';

const MIN_WINDOW = 16;
/**
 * The limit on concurrent reads. The byte limits below are not enough, because a record's size is
 * unknown until it is read. Reads from a remote peer may exceed this limit while all records have
 * been small.
 */
const MAX_CONCURRENT_READS = 128;
/**
 * Approximate limits on the bytes in flight. `MAX_BYTES` applies to a nearby peer, and grows with
 * the round-trip time up to `MAX_DISTANT_BYTES`. A single record may be larger.
 */
const MAX_BYTES = 2 * 1024 * 1024;
const MAX_DISTANT_BYTES = 8 * 1024 * 1024;
/**
 * After each record, the size estimate shrinks by this factor, but not below that record's size.
 */
const SIZE_ESTIMATE_DECAY = 0.98;
/**
 * The window shrinks if a copy spends longer than this in queues, because client requests wait in
 * the same queues. Two round trips are not counted: one for network latency, and one for a lost
 * packet.
 */
const MAX_QUEUED_MS = 100;
const TIMEOUT_MS = 5_000;
/** Errors that concern a single record, and do not mean that the receiver is overloaded. */
const PER_RECORD_ERRORS: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['REFUSED', 'RECORD_CORRUPT']);

/** A key to copy from one replica to another. `context` is for the caller's own use. */
export interface KeyToCopy<T> {
  readonly context: T;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly from: Peer;
  readonly to: Peer;
}

/**
 * `stored` means that the receiver has the record or a newer one on disk. `absent` means that the
 * source has no record.
 */
export type CopyResult = 'stored' | 'absent' | ReplicaFailure;

export interface CopyFlowOptions<T> {
  readonly clock: Clock;
  /**
   * Pauses the copying while the node is busy with client requests. Its `latencyScale` is 1 for a
   * nearby peer, and grows with the round-trip time.
   */
  readonly pace: Pacer;
  /** This node's own replica. */
  readonly self: Peer;
  readonly placementVersion: () => number;
  /** The maximum window for a nearby peer. */
  readonly maxWindow: number;
  /** The maximum window for a nearby peer while the node is busy with client requests. */
  readonly busyWindow: number;
  /** The next key to copy; undefined if there is none now. */
  readonly next: () => KeyToCopy<T> | undefined;
  /** Called once for each key from `next`, unless the flow is stopped first. */
  readonly onEnd: (copy: RecordCopy<T>, end: CopyResult) => void;
}

/**
 * Copies many records between replicas concurrently.
 *
 * A receiver that is slow or has just restarted must not be overloaded, so the window grows while
 * copies finish promptly, and shrinks when they queue or fail (as in TCP congestion control). It
 * also grows with the round-trip time.
 *
 * Each record is read just before it is sent, so the newest version is copied. It is sent with its
 * source's horizon, so that the receiver can reject a record that may have been deleted.
 */
export class CopyFlow<T> {
  /** Grows additively and shrinks multiplicatively. */
  readonly #window: AimdWindow;
  /** All reads in flight, including those from this node's own replica. */
  #readsInFlight = 0;
  #localReadsInFlight = 0;
  #sendsInFlight = 0;
  #sendingBytes = 0;
  /** Estimated upper bound on the size of recent records; 0 until one was read. */
  #estimatedRecordBytes = 0;
  #largestRecordBytes = 0;
  #isPaused = false;
  #isStopped = false;

  constructor(private readonly options: CopyFlowOptions<T>) {
    this.#window = new AimdWindow(MIN_WINDOW, options.maxWindow);
  }

  get isIdle(): boolean {
    return this.#inFlight === 0 && !this.#isPaused;
  }

  /** Discards what was learned about the receiver's speed. Call it when the receiver reconnects. */
  reset(): void {
    this.#window.reset();
    this.options.pace.resetRoundTrip();
  }

  /** Starts as many copies as allowed. Call it whenever there may be more to copy. */
  pump(): void {
    while (this.#mayStartCopy()) {
      const throttlePause = this.options.pace.pauseIfDue();
      if (throttlePause !== undefined) {
        void this.pause(throttlePause);
        return;
      }
      const next = this.options.next();
      if (next === undefined) return;
      this.#readsInFlight += 1;
      if (next.from === this.options.self) this.#localReadsInFlight += 1;
      new RecordCopy(this, next, this.options.clock.monotonicMs()).read();
    }
  }

  /** Starts no new copies until `until` resolves. */
  async pause(until: Promise<void>): Promise<void> {
    if (this.#isPaused) return;
    this.#isPaused = true;
    await until;
    this.#isPaused = false;
    this.pump();
  }

  /**
   * Starts no new copies, and does not send records that are still being read. Responses to records
   * that were already sent may still arrive.
   */
  stop(): void {
    this.#isStopped = true;
  }

  get placementVersion(): number {
    return this.options.placementVersion();
  }

  /** Called by {@link RecordCopy} when its read completes. */
  onRead(copy: RecordCopy<T>, response: ReadResponse): void {
    this.#readsInFlight -= 1;
    if (copy.from === this.options.self) this.#localReadsInFlight -= 1;
    if (this.#isStopped) return;
    if (response.kind === 'found' && response.record !== undefined) {
      const bytes = response.record.length;
      this.#estimatedRecordBytes = Math.max(
        bytes,
        this.#estimatedRecordBytes * SIZE_ESTIMATE_DECAY,
      );
      this.#largestRecordBytes = Math.max(bytes, this.#largestRecordBytes);
      this.#sendsInFlight += 1;
      this.#sendingBytes += bytes;
      copy.send(response.record, response.horizon ?? NO_HORIZON, this.options.clock.monotonicMs());
    } else {
      this.options.onEnd(copy, isReplicaFailure(response) ? response : 'absent');
    }
    this.pump();
  }

  /** Called by {@link RecordCopy} when the receiver responds. */
  onApplied(copy: RecordCopy<T>, response: ApplyResponse): void {
    this.#sendsInFlight -= 1;
    this.#sendingBytes -= copy.record.length;
    const { clock, pace } = this.options;
    const nowMs = clock.monotonicMs();
    if (!isReplicaFailure(response))
      pace.recordResponse(copy.startedAtMs, copy.request.to.roundTripMs);
    const isQueued = nowMs - copy.startedAtMs - 2 * pace.roundTripMs > MAX_QUEUED_MS;
    const isReceiverProblem = isReplicaFailure(response) && !PER_RECORD_ERRORS.has(response.code);
    if (isQueued || isReceiverProblem) this.#window.shrink(copy.startedAtMs, nowMs);
    // The window is multiplied by `latencyScale` when it is used, so its growth is divided by it.
    else this.#window.grow(1 / pace.latencyScale);
    this.options.onEnd(copy, isReplicaFailure(response) ? response : 'stored');
    this.pump();
  }

  get #inFlight(): number {
    return this.#readsInFlight + this.#sendsInFlight;
  }

  /** Returns whether the window and the limits on reads and bytes allow another copy. */
  #mayStartCopy(): boolean {
    if (this.#isStopped || this.#isPaused || this.#localReadsInFlight >= MAX_CONCURRENT_READS)
      return false;
    // How many reads would fit in the byte limit if each returned the largest record so far. It is
    // Infinity before the first record.
    const readsThatFit = MAX_DISTANT_BYTES / this.#largestRecordBytes;
    if (this.#readsInFlight >= Math.max(MAX_CONCURRENT_READS, readsThatFit)) return false;
    const { pace, busyWindow } = this.options;
    // Until a record has been read, sizes are unknown, so the limits are not scaled up.
    const latencyScale = this.#estimatedRecordBytes === 0 ? 1 : pace.latencyScale;
    const window = pace.busy ? Math.min(busyWindow, this.#window.size) : this.#window.size;
    if (this.#inFlight >= window * latencyScale) return false;
    const bytesWithNextCopy =
      this.#sendingBytes + (this.#readsInFlight + 1) * this.#estimatedRecordBytes;
    const maxBytes = Math.min(MAX_BYTES * latencyScale, MAX_DISTANT_BYTES);
    // A single copy is always allowed, however large its record is.
    return bytesWithNextCopy <= maxBytes || this.#inFlight === 0;
  }
}

/**
 * One key being copied. It is both the call that reads the record and the one that stores it. Only
 * one call is in flight at a time, so each has the slot 0.
 */
export class RecordCopy<T> implements ReadCall, ApplyCall {
  readonly context: T;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly source = 'copy';
  readonly traceparent = NO_BYTES;
  readonly placementVersion: number;
  /** Empty until the record has been read. */
  record: Uint8Array = NO_BYTES;
  horizon: Uint8Array = NO_HORIZON;
  deadlineMs: number;

  constructor(
    private readonly flow: CopyFlow<T>,
    /** The original request. Return it from `next` to retry the copy. */
    readonly request: KeyToCopy<T>,
    readonly startedAtMs: number,
  ) {
    this.deadlineMs = startedAtMs + TIMEOUT_MS;
    this.context = request.context;
    this.key = request.key;
    this.keyHash = request.keyHash;
    this.placementVersion = flow.placementVersion;
  }

  get from(): Peer {
    return this.request.from;
  }

  /**
   * The replica that responded last: the source until a record has been read, and then the
   * receiver.
   */
  get lastResponder(): Peer {
    return this.record.length === 0 ? this.request.from : this.request.to;
  }

  read(): void {
    this.request.from.read(this, /* slot */ 0, 'record');
  }

  send(record: Uint8Array, horizon: Uint8Array, nowMs: number): void {
    this.record = record;
    this.horizon = horizon;
    this.deadlineMs = nowMs + TIMEOUT_MS;
    this.request.to.apply(this, /* slot */ 0);
  }

  onRead(_slot: number, response: ReadResponse): void {
    this.flow.onRead(this, response);
  }

  onApplied(_slot: number, response: ApplyResponse): void {
    this.flow.onApplied(this, response);
  }
}
