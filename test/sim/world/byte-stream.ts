import type { Network } from './network.js';
import type { SimProcess } from './process.js';

/** The largest DATA frame of HTTP/2, by default. */
const MAX_CHUNK_BYTES = 16 * 1024;
/** Cuts this close to the start of a chunk fall into the prefix or the first fields of a frame. */
const SHORT_CHUNK_BYTES = 8;

/** Data, or a message of the connection itself, such as a ping. */
type Segment = Uint8Array | (() => void);

/**
 * One direction of a connection: an ordered stream of bytes with a flow-control window. Whatever
 * holds up one segment also holds up those behind it.
 */
export class ByteStream {
  onData: (chunk: Uint8Array) => void = () => {};
  /** The bytes that have reached the receiver. A signal counts as one. */
  receivedBytes = 0;
  /** What the sender holds while the window is full. */
  #unsent: { readonly segment: Segment; readonly onSent: (() => void) | undefined }[] = [];
  readonly #inTransit: { readonly segment: Segment; readonly dueMs: number }[] = [];
  /** What the receiver holds while it is paused. */
  readonly #unread: Uint8Array[] = [];
  #isPaused = false;
  #isBroken = false;
  #isArrivalScheduled = false;

  constructor(
    private readonly network: Network,
    private readonly from: SimProcess,
    private readonly to: SimProcess,
    /** What is left of the window. */
    private freeBytes: number,
  ) {}

  /** Bytes are copied only when they leave, so they must not change until `onWritten`. */
  write(pieces: readonly Uint8Array[], onWritten: () => void): void {
    if (this.#isBroken) return;
    for (const [index, piece] of pieces.entries()) {
      for (let start = 0; start < piece.length;) {
        const segment = piece.subarray(start, start + this.#chunkBytes(piece.length - start));
        start += segment.length;
        const isLast = start === piece.length && index === pieces.length - 1;
        this.#unsent.push({ segment, onSent: isLast ? onWritten : undefined });
      }
    }
    this.#send();
  }

  /** Runs `onArrival` in the receiver, after all data that was written. */
  end(onArrival: () => void): void {
    this.#unsent.push({ segment: onArrival, onSent: undefined });
    this.#send();
  }

  /** Runs `onArrival` in the receiver, after the data in transit. Flow control does not apply. */
  signal(onArrival: () => void): void {
    this.#transmit(onArrival);
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    if (this.#unread.length > 0) this.to.post(0, () => this.#read());
  }

  /**
   * Discards unsent data, and this share (0 to 1) of what is in transit. The rest still arrives.
   */
  break(lostShare: number, onArrival: () => void): void {
    this.#unsent = [];
    if (this.#isBroken) return;
    this.#inTransit.length -= Math.round(lostShare * this.#inTransit.length);
    this.#transmit(onArrival);
    this.#isBroken = true;
  }

  #chunkBytes(restBytes: number): number {
    const { splitChance, stream } = this.network;
    const bytes = Math.min(restBytes, MAX_CHUNK_BYTES);
    if (splitChance === 0 || !stream.chance(splitChance)) return bytes;
    return 1 + stream.below(stream.pick([SHORT_CHUNK_BYTES, bytes]));
  }

  #send(): void {
    while (this.freeBytes > 0) {
      const next = this.#unsent.shift();
      if (next === undefined) return;
      const { segment, onSent } = next;
      const isData = typeof segment !== 'function';
      if (isData) this.freeBytes -= segment.length;
      this.#transmit(isData ? Buffer.from(segment) : segment);
      if (onSent !== undefined) void Promise.resolve().then(onSent);
    }
  }

  #transmit(segment: Segment): void {
    if (this.#isBroken) return;
    const { network, from, to } = this;
    const { trace, nowMs } = network.kernel;
    trace.mixMs(nowMs);
    trace.mix((from.host << 20) ^ (to.host << 14) ^ segment.length);
    const delayMs = network.delayMs(from.host, to.host) + network.stallMs();
    this.#inTransit.push({ segment, dueMs: nowMs + delayMs });
    this.#scheduleArrival();
  }

  #scheduleArrival(): void {
    const first = this.#inTransit[0];
    if (first === undefined || this.#isArrivalScheduled) return;
    this.#isArrivalScheduled = true;
    const { network, from, to } = this;
    network.deliver(from, to, first.dueMs - network.kernel.nowMs, () => {
      // Rounding can leave the time just short of `dueMs`.
      const nowMs = Math.max(network.kernel.nowMs, first.dueMs);
      for (let next = this.#inTransit[0]; next && next.dueMs <= nowMs; next = this.#inTransit[0]) {
        this.#inTransit.shift();
        this.#receive(next.segment);
      }
      this.#isArrivalScheduled = false;
      this.#scheduleArrival();
    });
  }

  #receive(segment: Segment): void {
    this.receivedBytes += segment.length || 1;
    if (typeof segment === 'function') return segment();
    if (this.from.lostInFlight) return;
    this.#unread.push(segment);
    this.#read();
  }

  #read(): void {
    while (!this.#isPaused) {
      const chunk = this.#unread.shift();
      if (chunk === undefined) return;
      this.#openWindow(chunk.length);
      this.onData(chunk);
    }
  }

  /** To save events, the update travels back only if the sender has to wait for it. */
  #openWindow(bytes: number): void {
    if (this.freeBytes > 0) {
      this.freeBytes += bytes;
      return;
    }
    const { network, from, to } = this;
    network.deliver(to, from, network.delayMs(to.host, from.host), () => {
      this.freeBytes += bytes;
      this.#send();
    });
  }
}
