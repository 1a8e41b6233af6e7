import { NO_BYTES } from '../core/bytes.js';
import { AimdWindow } from '../core/load/aimd-window.js';
import { NO_HORIZON } from '../core/records/horizon.js';
import type { ErrorCode } from '../core/errors.js';
import type { Clock } from '../io/ports/clock.js';
import {
  isReplicaFailure,
  type ApplyAnswer,
  type ApplyCall,
  type Peer,
  type ReadAnswer,
  type ReadCall,
  type ReplicaFailure,
} from '../io/messages/peer.js';
import type { Pace } from './pace.js';

const MIN_WINDOW = 16;
/**
 * The most reads at once, because sizes are only estimated. A peer is sent more if that many of the
 * largest record so far would fit in memory.
 */
const MAX_READING = 128;
/** Approximate bounds on the bytes in flight, near and at any distance. One record may be larger. */
const MAX_BYTES = 2 * 1024 * 1024;
const MAX_DISTANT_BYTES = 8 * 1024 * 1024;
/** With each record, the estimated size shrinks by this factor, unless the record is larger. */
const FORGETTING = 0.98;
/**
 * Requests wait behind copies, so copies may queue for no longer than this. Two round trips do not
 * count as queueing: one is the distance, and a lost packet costs another.
 */
const MAX_QUEUED_MS = 100;
const TIMEOUT_MS = 5_000;
/** Reasons to refuse one record, which do not mean that the receiver is overloaded. */
const OF_THE_KEY: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['REFUSED', 'RECORD_CORRUPT']);

/** A key to be copied from one replica to another. `of` is for the caller's own use. */
export interface KeyToCopy<T> {
  readonly of: T;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly from: Peer;
  readonly to: Peer;
}

/** `taken`: the receiver has the record or a newer one on disk. `absent`: the record is gone. */
export type CopyEnd = 'taken' | 'absent' | ReplicaFailure;

export interface CopyFlowOptions<T> {
  readonly clock: Clock;
  readonly pace: Pace;
  /** This node's own replica. */
  readonly self: Peer;
  readonly placementVersion: () => number;
  /** Maximum number of copies in flight to a near peer, and the same while the node serves requests. */
  readonly maxWindow: number;
  readonly busyWindow: number;
  /** The next key to copy; undefined if there is none now. */
  readonly next: () => KeyToCopy<T> | undefined;
  /** Called once for each key from `next`, unless the flow is stopped first. */
  readonly onEnd: (copy: Copy<T>, end: CopyEnd) => void;
}

/**
 * Copies records between replicas, many at once.
 *
 * A receiver that is slow, or has just come back, must not be overloaded. So the number of copies
 * in flight follows how it answers (core/load/aimd-window.ts), and grows with the distance. Each
 * record is read just before it is sent, so the newest one is copied. It carries the committed
 * horizon of the replica that it comes from.
 */
export class CopyFlow<T> {
  readonly #window: AimdWindow;
  #reading = 0;
  #readingHere = 0;
  #sending = 0;
  #sendingBytes = 0;
  /** Estimated upper bound on the size of recent records; 0 until one was read. */
  #recordBytes = 0;
  #largestBytes = 0;
  #isPaused = false;
  #isStopped = false;

  constructor(private readonly options: CopyFlowOptions<T>) {
    this.#window = new AimdWindow(MIN_WINDOW, options.maxWindow);
  }

  get isIdle(): boolean {
    return this.#underWay === 0 && !this.#isPaused;
  }

  /** Forgets what was learnt about the speed of the receiver, because it has reconnected. */
  reset(): void {
    this.#window.reset();
    this.options.pace.forgetDistance();
  }

  /** Starts as many copies as allowed. Call it whenever there may be more to copy. */
  pump(): void {
    while (this.#mayBegin()) {
      const next = this.options.next();
      if (next === undefined) return;
      this.#reading += 1;
      if (next.from === this.options.self) this.#readingHere += 1;
      new Copy(this, next, this.options.clock.monotonicMs()).read();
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
   * Starts no new copies, and sends no records that are still being read. Records already sent may
   * still be answered.
   */
  stop(): void {
    this.#isStopped = true;
  }

  get placementVersion(): number {
    return this.options.placementVersion();
  }

  /** Only for {@link Copy}. */
  onRead(copy: Copy<T>, answer: ReadAnswer): void {
    this.#reading -= 1;
    if (copy.from === this.options.self) this.#readingHere -= 1;
    if (this.#isStopped) return;
    if (answer.kind === 'found' && answer.record !== undefined) {
      const bytes = answer.record.length;
      this.#recordBytes = Math.max(bytes, this.#recordBytes * FORGETTING);
      this.#largestBytes = Math.max(bytes, this.#largestBytes);
      this.#sending += 1;
      this.#sendingBytes += bytes;
      copy.send(answer.record, answer.horizon ?? NO_HORIZON, this.options.clock.monotonicMs());
    } else {
      this.options.onEnd(copy, isReplicaFailure(answer) ? answer : 'absent');
    }
    this.pump();
  }

  /** Only for {@link Copy}. */
  onApplied(copy: Copy<T>, answer: ApplyAnswer): void {
    this.#sending -= 1;
    this.#sendingBytes -= copy.record.length;
    const { clock, pace } = this.options;
    const nowMs = clock.monotonicMs();
    if (!isReplicaFailure(answer)) pace.answered(copy.begunAtMs, copy.again.to.roundTripMs);
    const isQueued = nowMs - copy.begunAtMs - 2 * pace.roundTripMs > MAX_QUEUED_MS;
    const isTrouble = isReplicaFailure(answer) && !OF_THE_KEY.has(answer.code);
    if (isQueued || isTrouble) this.#window.cut(copy.begunAtMs, nowMs);
    else this.#window.grow(1 / pace.widening);
    this.options.onEnd(copy, isReplicaFailure(answer) ? answer : 'taken');
    this.pump();
  }

  get #underWay(): number {
    return this.#reading + this.#sending;
  }

  #mayBegin(): boolean {
    if (this.#isStopped || this.#isPaused || this.#readingHere >= MAX_READING) return false;
    if (this.#reading >= Math.max(MAX_READING, MAX_DISTANT_BYTES / this.#largestBytes))
      return false;
    const { pace, busyWindow } = this.options;
    const widening = this.#recordBytes === 0 ? 1 : pace.widening;
    const window = pace.busy ? Math.min(busyWindow, this.#window.size) : this.#window.size;
    if (this.#underWay >= window * widening) return false;
    const bytes = this.#sendingBytes + (this.#reading + 1) * this.#recordBytes;
    if (bytes > Math.min(MAX_BYTES * widening, MAX_DISTANT_BYTES) && this.#underWay > 0)
      return false;
    const rest = pace.rest();
    if (rest !== undefined) void this.pause(rest);
    return rest === undefined;
  }
}

/** One key being copied. It is both the call that reads the record and the one that stores it. */
export class Copy<T> implements ReadCall, ApplyCall {
  readonly of: T;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly source = 'copy';
  readonly traceparent = NO_BYTES;
  readonly placementVersion: number;
  /** Empty until the record has been read. */
  record: Uint8Array = NO_BYTES;
  horizon: Uint8Array = NO_HORIZON;
  deadlineMs: number;

  constructor(
    private readonly flow: CopyFlow<T>,
    /** What to return from `next` to try the copy again. */
    readonly again: KeyToCopy<T>,
    readonly begunAtMs: number,
  ) {
    this.deadlineMs = begunAtMs + TIMEOUT_MS;
    this.of = again.of;
    this.key = again.key;
    this.keyHash = again.keyHash;
    this.placementVersion = flow.placementVersion;
  }

  get from(): Peer {
    return this.again.from;
  }

  /** The replica that answered last. */
  get answeredBy(): Peer {
    return this.record.length === 0 ? this.again.from : this.again.to;
  }

  read(): void {
    this.again.from.read(this, 0, 'record');
  }

  send(record: Uint8Array, horizon: Uint8Array, nowMs: number): void {
    this.record = record;
    this.horizon = horizon;
    this.deadlineMs = nowMs + TIMEOUT_MS;
    this.again.to.apply(this, 0);
  }

  onRead(_slot: number, answer: ReadAnswer): void {
    this.flow.onRead(this, answer);
  }

  onApplied(_slot: number, answer: ApplyAnswer): void {
    this.flow.onApplied(this, answer);
  }
}
