/** Work on so few bytes is bounded by its count, and never waits for a budget. */
export const SMALL_BYTES = 1024;

/** A budget that has granted nothing for this many checks in a row is stalled. */
const STALLED_CHECKS = 2;
const CHECK_MS = 1_000;

/** Starts work whose turn has come. It must `take` the bytes of that work before it returns. */
export type Claim = () => void;

interface CheckTimer {
  after(delayMs: number, action: () => void): unknown;
}

/**
 * Bounds the bytes that work in progress holds, however many connections ask for it. Work that does
 * not fit waits, and accounts take turns. Work starts while any byte is free, so the budget may be
 * exceeded by one claim, and no claim is too large.
 *
 * Work that holds bytes must never wait for the same budget.
 */
export class ByteBudget {
  /** Accounts that want to know when they stall the budget. */
  readonly #watched = new Set<ByteAccount>();
  /** Accounts whose next claim waits only for the budget, in the order of their turns. */
  readonly #line = new Set<ByteAccount>();
  #used = 0;
  #isGranting = false;
  #stalledChecks = 0;
  #isCheckDue = false;

  constructor(
    readonly limit: number,
    private readonly timers: CheckTimer,
  ) {}

  get hasRoom(): boolean {
    return this.#used < this.limit && this.#line.size === 0;
  }

  /** Runs `work` in its turn, and holds `bytes()` until it ends. */
  during<T>(bytes: () => number, work: () => Promise<T>): Promise<T> {
    if (bytes() <= SMALL_BYTES) return work();
    const account = new ByteAccount(this);
    const granted = new Promise<void>((resolve) => {
      account.wait(() => {
        account.take(bytes());
        resolve();
      });
    });
    return granted.then(work).finally(() => account.close());
  }

  /** Only for {@link ByteAccount}: its bytes have changed by `bytes`, or its claims have. */
  changed(account: ByteAccount, bytes: number): void {
    this.#used += bytes;
    if (account.isReady) this.#line.add(account);
    else if (this.#line.size > 0) this.#line.delete(account);
    if (this.#line.size > 0) this.#grant();
  }

  /** Only for {@link ByteAccount}. */
  watch(account: ByteAccount, isWatched: boolean): void {
    if (isWatched) this.#watched.add(account);
    else this.#watched.delete(account);
  }

  #grant(): void {
    if (this.#isGranting) return;
    this.#isGranting = true;
    try {
      for (const account of this.#line) {
        if (this.#used >= this.limit) break;
        this.#line.delete(account);
        this.#stalledChecks = 0;
        account.startNext();
      }
    } finally {
      this.#isGranting = false;
    }
    if (this.#line.size === 0 || this.#isCheckDue) return;
    this.#isCheckDue = true;
    this.timers.after(CHECK_MS, this.#check);
  }

  /** Clients that neither read nor send could keep all bytes for ever, and so stop all others. */
  readonly #check = (): void => {
    this.#isCheckDue = false;
    this.#stalledChecks = this.#line.size === 0 ? 0 : this.#stalledChecks + 1;
    const idle = [...this.#watched].filter((account) => account.wasIdle());
    if (this.#stalledChecks > STALLED_CHECKS) for (const account of idle) account.onStalled?.();
    this.#grant();
  };
}

/**
 * What one connection or call holds of a budget, and what it waits for. It starts no work while it
 * holds half of the budget, so that one slow client delays no other.
 */
export class ByteAccount {
  #claims: (Claim | undefined)[] = [];
  #next = 0;
  #held = 0;
  #hasGivenBack = false;
  #isClosed = false;

  /**
   * `onStalled` is called if others have waited for seconds, while this account has kept its bytes.
   * If its client is to blame, it should end the connection.
   */
  constructor(
    private readonly budget: ByteBudget,
    readonly onStalled?: () => void,
  ) {
    if (onStalled !== undefined) budget.watch(this, true);
  }

  /** Whether work may start now, without passing any that waits. */
  get hasRoom(): boolean {
    return this.#claims.length === 0 && this.#isWithinShare && this.budget.hasRoom;
  }

  /** Calls `claim` in its turn, perhaps at once. Never, if the account is closed before. */
  wait(claim: Claim): void {
    if (this.#isClosed) return;
    this.#claims.push(claim);
    this.budget.changed(this, 0);
  }

  /** Counts the bytes, whether they fit or not. */
  take(bytes: number): void {
    if (this.#isClosed) return;
    this.#held += bytes;
    this.budget.changed(this, bytes);
  }

  giveBack(bytes: number): void {
    this.#hasGivenBack = true;
    this.take(-bytes);
  }

  /** Gives back all bytes, and drops the claims. Later calls do nothing. */
  close(): void {
    this.#claims = [];
    this.budget.watch(this, false);
    this.giveBack(this.#held);
    this.#isClosed = true;
  }

  /** Only for {@link ByteBudget}, as are the next two. */
  get isReady(): boolean {
    return this.#claims.length > 0 && this.#isWithinShare;
  }

  startNext(): void {
    const claim = this.#claims[this.#next] as Claim;
    this.#claims[this.#next++] = undefined;
    if (2 * this.#next >= this.#claims.length) {
      this.#claims = this.#claims.slice(this.#next);
      this.#next = 0;
    }
    claim();
    this.budget.changed(this, 0);
  }

  /** Whether it has had bytes, and given none back, since this was last asked. */
  wasIdle(): boolean {
    const isIdle = this.#held > 0 && !this.#hasGivenBack;
    this.#hasGivenBack = false;
    return isIdle;
  }

  get #isWithinShare(): boolean {
    return 2 * this.#held < this.budget.limit;
  }
}
