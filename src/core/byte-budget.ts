import type { CallSignal } from './cancellation.js';

/** Work on so few bytes is bounded by its count, and never waits for a budget. */
export const SMALL_BYTES = 1024;
/** Nor does work that leaves its connection with no more than this. */
export const FREE_BYTES = 64 * 1024;

/** Starts work whose turn has come. It must `take` the bytes of that work before it returns. */
export type Claim = () => void;

export interface ByteLimits {
  /** For the values that the node works on. */
  readonly callBytes: number;
  /** A connection starts no work on large values while it holds this much, of both kinds. */
  readonly connectionBytes: number;
  /** For the buffers of all connections together. */
  readonly bufferBytes: number;
}

/**
 * Bounds the memory of calls, however many connections make them. There are two kinds of bytes.
 *
 * The node gives back the bytes of *work* by itself, so other work may wait for them. Accounts take
 * turns. Work starts while any byte is free, so no claim is too large. Work that holds bytes must
 * never wait for the same budget.
 *
 * *Buffers* hold what a client has not read, or has sent only in part. That may last for ever, so
 * only the same connection waits for them. If all buffers together exceed their limit, the
 * connection whose bytes have not moved for longest is evicted.
 */
export class ByteBudget {
  workBytes = 0;
  bufferBytes = 0;
  /** How many claims have had to wait. */
  waits = 0;
  /** Accounts whose next claim waits only for the budget, in the order of their turns. */
  readonly #line = new Set<ByteAccount>();
  /** Accounts with buffers. The last one has freed some most recently. */
  readonly #buffering = new Set<ByteAccount>();
  #isGranting = false;

  constructor(readonly limits: ByteLimits) {}

  get hasRoom(): boolean {
    return this.workBytes < this.limits.callBytes && this.#line.size === 0;
  }

  /** Buffers are half full. To put off evictions, each connection then moves one value at a time. */
  get isCrowded(): boolean {
    return 2 * this.bufferBytes > this.limits.bufferBytes;
  }

  /** Only for {@link ByteAccount}: its bytes have changed by these amounts, or its claims have. */
  changed(account: ByteAccount, workBytes: number, bufferBytes: number): void {
    this.workBytes += workBytes;
    this.bufferBytes += bufferBytes;
    if (bufferBytes < 0) this.#buffering.delete(account);
    if (account.bufferBytes > 0) this.#buffering.add(account);
    if (this.bufferBytes > this.limits.bufferBytes) this.#evictOne();
    if (account.isReady) this.#line.add(account);
    if (this.#line.size > 0 && !this.#isGranting) this.#grant();
  }

  /** Spares accounts that hold less than half the average, because ending them would free little. */
  #evictOne(): void {
    const leastBytes = this.bufferBytes / this.#buffering.size / 2;
    for (const account of this.#buffering)
      if (account.bufferBytes >= leastBytes) return account.evict();
  }

  #grant(): void {
    this.#isGranting = true;
    try {
      for (const account of this.#line) {
        if (this.workBytes >= this.limits.callBytes) break;
        this.#line.delete(account);
        if (account.isReady) account.startNext();
      }
    } finally {
      this.#isGranting = false;
    }
  }
}

/** What one connection holds of a budget, and what it waits for. */
export class ByteAccount {
  bufferBytes = 0;
  /** How many of its claims have had to wait. */
  waits = 0;
  #workBytes = 0;
  readonly #claims = new Set<Claim>();
  #isClosed = false;

  /** `onEvicted` must end the connection. The account is closed by then. */
  constructor(
    private readonly budget: ByteBudget,
    private readonly onEvicted: (why: string) => void,
  ) {}

  /** Whether work on `bytes` may start now. Unless they are few, it passes none that waits. */
  hasRoomFor(bytes: number): boolean {
    return (
      this.#areFew(bytes) || (this.#claims.size === 0 && this.#isWithinShare && this.budget.hasRoom)
    );
  }

  /**
   * Whether an answer of unforeseen size may be kept. If not, its read should wait for room and be
   * repeated. That costs a second read, so the connection may exceed its share several times first.
   */
  canKeep(bytes: number): boolean {
    const { isCrowded, limits } = this.budget;
    return this.hasRoomFor(bytes) || (!isCrowded && this.bufferBytes < 4 * limits.connectionBytes);
  }

  /** Calls `claim` in its turn. Never, if it is withdrawn or the account is closed before. */
  wait(claim: Claim): void {
    if (this.#isClosed) return;
    this.waits++;
    this.budget.waits++;
    this.#claims.add(claim);
    this.budget.changed(this, 0, 0);
  }

  withdraw(claim: Claim): void {
    this.#claims.delete(claim);
  }

  /** Runs `work` in its turn, and holds `bytes` until it ends. An aborted one runs at once, to fail. */
  async during<T>(bytes: number, signal: CallSignal, work: () => Promise<T>): Promise<T> {
    if (signal.aborted || this.hasRoomFor(bytes)) this.take(bytes);
    else {
      await new Promise<void>((resolve) => {
        const claim = (): void => {
          signal.removeEventListener('abort', claim);
          this.withdraw(claim);
          resolve(this.take(bytes));
        };
        signal.addEventListener('abort', claim);
        this.wait(claim);
      });
    }
    return work().finally(() => this.take(-bytes));
  }

  /** Runs `read`, whose size shows only in its result. If that has no room, it runs again in its turn. */
  read<T>(signal: CallSignal, read: () => Promise<T>, sizeOf: (result: T) => number): Promise<T> {
    return read().then((result) => {
      const bytes = sizeOf(result);
      return this.canKeep(bytes) ? result : this.during(bytes, signal, read);
    });
  }

  /** Counts bytes of work, whether they fit or not. A negative number gives them back. */
  take(bytes: number): void {
    if (this.#isClosed || bytes === 0) return;
    this.#workBytes += bytes;
    this.budget.changed(this, bytes, 0);
  }

  /** As {@link take}, for bytes in buffers. This may evict any account, also this one. */
  buffer(bytes: number): void {
    if (this.#isClosed || bytes === 0) return;
    this.bufferBytes += bytes;
    this.budget.changed(this, 0, bytes);
  }

  /** Gives back all bytes, and drops the claims. Later calls do nothing. */
  close(): void {
    const [workBytes, bufferBytes] = [this.#workBytes, this.bufferBytes];
    this.#isClosed = true;
    this.#claims.clear();
    this.#workBytes = this.bufferBytes = 0;
    this.budget.changed(this, -workBytes, -bufferBytes);
  }

  /** Only for {@link ByteBudget}, as are the next two. */
  get isReady(): boolean {
    return this.#claims.size > 0 && this.#isWithinShare;
  }

  startNext(): void {
    const [claim] = this.#claims;
    this.#claims.delete(claim as Claim);
    claim?.();
    this.budget.changed(this, 0, 0);
  }

  evict(): void {
    this.close();
    this.onEvicted('the buffers of all connections are full, and this one has moved least lately');
  }

  #areFew(bytes: number): boolean {
    return bytes <= SMALL_BYTES || this.#workBytes + this.bufferBytes + bytes <= FREE_BYTES;
  }

  get #isWithinShare(): boolean {
    const { isCrowded, limits } = this.budget;
    return this.#workBytes + this.bufferBytes < (isCrowded ? FREE_BYTES : limits.connectionBytes);
  }
}
