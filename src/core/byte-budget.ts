// Memory-based admission control for a node's gRPC server. A `ByteBudget` limits the bytes that
// calls hold across all connections, and each connection tracks its share in a `ByteAccount`.
//
// 1. Before it starts a call, the server asks the connection's account: `hasCapacityFor`.
// 2. If there is no capacity, the server passes a *claim*, a callback that starts the call, to
//    `wait`.
// 3. A call that starts adds its bytes with `charge`, and releases them the same way when it ends.
// 4. Each change reaches `ByteBudget.onAccountChanged`, which starts the claims that now fit.

import type { CallSignal } from './cancellation.js';

/**
 * Work of at most this size never waits. Separate limits on the number of calls bound its memory.
 */
export const SMALL_BYTES = 1024;
/** Work also never waits if its connection would hold at most this many bytes in total. */
export const CONNECTION_ALLOWANCE_BYTES = 64 * 1024;
/** To avoid repeating a read, a connection may buffer up to this many times its limit. */
const KEPT_RESPONSES_FACTOR = 4;

/** A callback that starts waiting work. It must `charge` that work's bytes before it returns. */
export type ByteClaim = () => void;

export interface ByteLimits {
  /** The limit on `ByteBudget.workBytes`: the bytes of all calls that are being processed. */
  readonly callBytes: number;
  /**
   * The limit on one connection's work bytes plus buffer bytes. At the limit, its large calls wait.
   */
  readonly connectionBytes: number;
  /** The limit on the buffer bytes of all connections together. */
  readonly bufferBytes: number;
}

/**
 * Bounds the memory of calls, regardless of the number of connections. It counts two kinds of
 * bytes.
 *
 * *Work* bytes are held while the node processes a call. The node releases them without the
 * client's help, so other work may wait for them. Waiting accounts are served round-robin. Work
 * starts as long as any of the budget is free, so even a call that is larger than the budget can
 * run. Work that holds bytes must never wait for the same budget, or it could deadlock.
 *
 * *Buffer* bytes hold data that a client has not read yet, or has only partly sent. A stalled
 * client may hold them forever, so they delay only the calls of its own connection. If all buffers
 * together exceed their limit, the connection that has gone longest without progress is evicted.
 */
export class ByteBudget {
  workBytes = 0;
  bufferBytes = 0;
  /** How many claims have had to wait. */
  waits = 0;
  /** Accounts whose next claim waits only for the budget, in the order in which they are served. */
  readonly #waitingAccounts = new Set<ByteAccount>();
  /**
   * Accounts that hold buffer bytes, ordered by when they last released some, least recent first.
   */
  readonly #bufferingAccounts = new Set<ByteAccount>();
  /** True while waiting claims are being started. They reenter `onAccountChanged`. */
  #isStartingClaims = false;

  constructor(readonly limits: ByteLimits) {}

  get hasCapacity(): boolean {
    return this.workBytes < this.limits.callBytes && this.#waitingAccounts.size === 0;
  }

  /**
   * Whether buffers are over half full. To delay evictions, each connection's limit then drops to
   * `CONNECTION_ALLOWANCE_BYTES`, so that it transfers one large value at a time.
   */
  get isUnderPressure(): boolean {
    return 2 * this.bufferBytes > this.limits.bufferBytes;
  }

  /**
   * Called by a {@link ByteAccount} when its bytes have changed by these amounts. Both amounts are
   * 0 if only its claims have changed. Updates the totals, and may then evict an account and start
   * waiting claims.
   */
  onAccountChanged(account: ByteAccount, workBytes: number, bufferBytes: number): void {
    this.workBytes += workBytes;
    this.bufferBytes += bufferBytes;
    // Releasing buffer bytes is progress. Deleting and re-adding the account moves it to the back.
    if (bufferBytes < 0) this.#bufferingAccounts.delete(account);
    if (account.bufferBytes > 0) this.#bufferingAccounts.add(account);
    if (this.bufferBytes > this.limits.bufferBytes) this.#evictOne();
    if (account.hasStartableClaim) this.#waitingAccounts.add(account);
    if (this.#waitingAccounts.size > 0 && !this.#isStartingClaims) this.#startWaitingClaims();
  }

  /**
   * Evicts the account that has stalled longest. Skips accounts that hold less than half the
   * average, because closing them would free little.
   */
  #evictOne(): void {
    const minBytes = this.bufferBytes / this.#bufferingAccounts.size / 2;
    for (const account of this.#bufferingAccounts)
      if (account.bufferBytes >= minBytes) return account.evict();
  }

  /**
   * Starts one claim of each waiting account in turn, until the budget is used up. An account with
   * more claims adds itself to the back of the set, so this loop reaches it again.
   */
  #startWaitingClaims(): void {
    this.#isStartingClaims = true;
    try {
      for (const account of this.#waitingAccounts) {
        if (this.workBytes >= this.limits.callBytes) break;
        this.#waitingAccounts.delete(account);
        if (account.hasStartableClaim) account.startNext();
      }
    } finally {
      this.#isStartingClaims = false;
    }
  }
}

/** One connection's share of a budget: the bytes that it holds, and its waiting claims. */
export class ByteAccount {
  bufferBytes = 0;
  /** How many of its claims have had to wait. */
  waits = 0;
  #workBytes = 0;
  readonly #claims = new Set<ByteClaim>();
  #isClosed = false;

  /** `onEvicted` must close the connection. The account is already closed when it is called. */
  constructor(
    private readonly budget: ByteBudget,
    private readonly onEvicted: (why: string) => void,
  ) {}

  /** Whether work of this size may start now. Only small work may overtake waiting work. */
  hasCapacityFor(bytes: number): boolean {
    return (
      this.#isExempt(bytes) ||
      (this.#claims.size === 0 && this.#isBelowConnectionLimit && this.budget.hasCapacity)
    );
  }

  /**
   * Whether a read's response, whose size was not known in advance, may be kept. If not, the caller
   * discards the response, waits for capacity, and reads again. A second read is costly, so the
   * connection may first buffer more than its limit, unless buffers are under pressure.
   */
  canKeep(bytes: number): boolean {
    const { isUnderPressure, limits } = this.budget;
    return (
      this.hasCapacityFor(bytes) ||
      (!isUnderPressure && this.bufferBytes < KEPT_RESPONSES_FACTOR * limits.connectionBytes)
    );
  }

  /**
   * Queues `claim` until there is capacity. It is never called if it is withdrawn or the account is
   * closed first.
   */
  wait(claim: ByteClaim): void {
    if (this.#isClosed) return;
    this.waits++;
    this.budget.waits++;
    this.#claims.add(claim);
    this.budget.onAccountChanged(this, 0, 0);
  }

  withdraw(claim: ByteClaim): void {
    this.#claims.delete(claim);
  }

  /**
   * Waits for capacity, then runs `work` and holds `bytes` until it ends. Aborted work runs
   * immediately, so that it can fail.
   */
  async runWithBytes<T>(bytes: number, signal: CallSignal, work: () => Promise<T>): Promise<T> {
    if (signal.aborted || this.hasCapacityFor(bytes)) this.charge(bytes);
    else {
      await new Promise<void>((resolve) => {
        const claim = (): void => {
          signal.removeEventListener('abort', claim);
          this.withdraw(claim);
          this.charge(bytes);
          resolve();
        };
        signal.addEventListener('abort', claim);
        this.wait(claim);
      });
    }
    return work().finally(() => this.charge(-bytes));
  }

  /**
   * Runs a read whose size is known only from its result. If the result does not fit, waits for
   * capacity and reads again.
   */
  read<T>(signal: CallSignal, read: () => Promise<T>, sizeOf: (result: T) => number): Promise<T> {
    return read().then((result) => {
      const bytes = sizeOf(result);
      return this.canKeep(bytes) ? result : this.runWithBytes(bytes, signal, read);
    });
  }

  /** Adds work bytes, whether or not they fit. A negative number releases them. */
  charge(bytes: number): void {
    if (this.#isClosed || bytes === 0) return;
    this.#workBytes += bytes;
    this.budget.onAccountChanged(this, bytes, 0);
  }

  /** Like {@link charge}, but for buffer bytes. This may evict any account, including this one. */
  chargeBuffer(bytes: number): void {
    if (this.#isClosed || bytes === 0) return;
    this.bufferBytes += bytes;
    this.budget.onAccountChanged(this, 0, bytes);
  }

  /** Releases all bytes and drops the waiting claims. Later calls do nothing. */
  close(): void {
    const [workBytes, bufferBytes] = [this.#workBytes, this.bufferBytes];
    this.#isClosed = true;
    this.#claims.clear();
    this.#workBytes = this.bufferBytes = 0;
    this.budget.onAccountChanged(this, -workBytes, -bufferBytes);
  }

  /**
   * Whether the account has a waiting claim and is below its own limit, so that only the shared
   * budget holds the claim back. This and the next two methods are for {@link ByteBudget} only.
   */
  get hasStartableClaim(): boolean {
    return this.#claims.size > 0 && this.#isBelowConnectionLimit;
  }

  startNext(): void {
    const [claim] = this.#claims;
    this.#claims.delete(claim as ByteClaim);
    claim?.();
    // No bytes have changed, but the account must queue up again if it has more claims.
    this.budget.onAccountChanged(this, 0, 0);
  }

  evict(): void {
    this.close();
    this.onEvicted(
      'the shared connection buffers are full, and this connection has recently made the least progress',
    );
  }

  #isExempt(bytes: number): boolean {
    return (
      bytes <= SMALL_BYTES ||
      this.#workBytes + this.bufferBytes + bytes <= CONNECTION_ALLOWANCE_BYTES
    );
  }

  get #isBelowConnectionLimit(): boolean {
    const { isUnderPressure, limits } = this.budget;
    return (
      this.#workBytes + this.bufferBytes <
      (isUnderPressure ? CONNECTION_ALLOWANCE_BYTES : limits.connectionBytes)
    );
  }
}
