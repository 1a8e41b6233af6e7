// Retries and hedging for the request that fetches one page of a scan, snapshot or watch. Snapshots
// use `RetriedPage`, scans its subclass `ScanPage`, and watches their own subclass of
// `PageAttempts`.

import { Cancellation, type CallSignal } from '../../core/cancellation.js';
import { findRangePartition } from '../../core/cluster/key-groups.js';
import { KvError } from '../../core/errors.js';
import type { RangeBounds } from '../../core/scans/key-range.js';
import type { NodeFailure } from '../../io/messages/link.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { Connection } from '../connection/connection.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import { AttemptLoop } from './attempt-loop.js';
import { formatAttemptCount, describeAttempts } from './failure-summary.js';
import type { RequestPlan } from './request-plan.js';
import { linkToSignal, unlinkFromSignal } from '../../core/signals.js';

export type PageFailure = Pick<NodeFailure, 'code' | 'message'>;

/** Requests the page from one node. `signal` is aborted when the response is no longer needed. */
export type FetchPage<T> = (
  node: NodeState,
  timeoutMs: number,
  signal: CallSignal,
) => Promise<T | PageFailure>;

interface PageOptions {
  /**
   * No retry starts after `timeoutMs`. The first attempt is always made, and no attempt is
   * interrupted. `isStep` marks a request that continues an earlier call, and so may be sent during
   * `close`.
   */
  readonly plan: Pick<RequestPlan, 'zone' | 'timeoutMs'> & Partial<Pick<RequestPlan, 'isStep'>>;
  /**
   * Whether the node deliberately holds the request open, as in a long poll. Such a request is not
   * hedged, but it is abandoned if the node becomes lagging.
   */
  readonly isHeld?: boolean;
  readonly range: RangeBounds;
  /** Routing prefers this partition's replicas, unless the range is within one key group. */
  readonly defaultPartition: number;
}

export interface PageRetryOptions extends PageOptions {
  readonly signal: AbortSignal | undefined;
  readonly onFirstRetry?: ((error: KvError) => void) | undefined;
}

/**
 * The attempts to fetch one page. Pages bypass the connection's request window, and with it the
 * timer that the window's requests share. Each page therefore has its own timer. Any exception from
 * a subclass fails the request.
 */
export abstract class PageAttempts<T> extends AttemptLoop<Cancellation> {
  // Routing and hedging read these fields. A page is routed like a get, joins no batch of writes,
  // and is compared with the latency of other pages.
  readonly kind = 'get';
  readonly callClass = 'page';
  readonly batchedBytes = 0;
  readonly sharesCoordinator = false;
  readonly options: PageOptions['plan'];
  readonly key: Uint8Array;
  protected readonly isHeld: boolean;
  readonly #range: RangeBounds;
  readonly #defaultPartition: number;
  #cancelTimer: CancelTimer | undefined;
  #resolve!: (page: T) => void;
  #reject!: (error: unknown) => void;

  constructor(
    connection: Connection,
    { plan, range, defaultPartition, isHeld = false }: PageOptions,
  ) {
    super(connection, connection.nowMs() + plan.timeoutMs);
    this.options = plan;
    this.key = range.gte;
    this.isHeld = isHeld;
    this.#range = range;
    this.#defaultPartition = defaultPartition;
  }

  get partition(): number {
    const { routesByGroup } = this.connection.map;
    return findRangePartition(this.#range, routesByGroup) ?? this.#defaultPartition;
  }

  /** Sends one attempt to `node`, and handles its response. */
  protected abstract attempt(node: NodeState, call: Cancellation, timeoutMs: number): Promise<void>;

  run(): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      this.runOrFail(() => this.begin(this.connection.nowMs()));
    });
  }

  protected succeed(page: T): void {
    this.#end();
    this.#resolve(page);
  }

  fail(error: unknown): void {
    this.#end();
    this.#reject(error);
  }

  protected override newCall(): Cancellation {
    return new Cancellation();
  }

  protected override send(node: NodeState, call: Cancellation, timeoutMs: number): void {
    this.attempt(node, call, timeoutMs).catch((error: unknown) => this.fail(error));
  }

  protected override cancel(_: NodeState, call: Cancellation): void {
    call.abort();
  }

  protected override sleepUntil(atMs: number): void {
    const { connection, phase } = this;
    const delayMs = Math.max(atMs - connection.nowMs(), 1);
    const wake = () => this.runOrFail(() => this.wake(connection.nowMs()));
    this.#cancelTimer?.();
    if (phase === 'pausing') {
      this.#cancelTimer = connection.timers.after(delayMs, wake);
    } else if (phase === 'in-flight' && !this.isHeld) {
      // An attempt is in flight, and `wake` will consider a hedge. A `deadlines` timer fires late
      // after an event loop stall, so that the stall is not mistaken for a silent node.
      this.#cancelTimer = connection.deadlines.after(Math.ceil(delayMs), wake);
    }
  }

  protected override giveUp(): void {
    const { tried, options } = this;
    const responses = describeAttempts(tried, tried.at(-1)?.message);
    const attemptSummary = ` (${formatAttemptCount(tried)} to fetch a page within ${options.timeoutMs} ms: ${responses})`;
    this.fail(this.buildLastError(this.isRetryable(this.lastError.code) ? attemptSummary : ''));
  }

  /**
   * Builds an error with the code of the last response, which is more informative than TIMED_OUT.
   */
  protected buildLastError(attemptSummary = ''): KvError {
    const { connection } = this;
    const last = this.tried.at(-1);
    if (last?.code !== undefined)
      return new KvError(last.code, last.message + attemptSummary, { node: last.node.name });
    const message = `No node is connected: ${connection.describeUnreachable()}`;
    return new KvError(connection.unreachableCode(), message);
  }

  protected runOrFail(step: () => void): void {
    try {
      step();
    } catch (error) {
      this.fail(error);
    }
  }

  #end(): void {
    this.#cancelTimer?.();
    this.endAttempts('ended');
  }
}

/** Fetches one page of a scan or snapshot. Retries after a failure, on another node if possible. */
export class RetriedPage<T extends { readonly token: Uint8Array }> extends PageAttempts<T> {
  #routeCount = 0;

  constructor(
    connection: Connection,
    private readonly retryOptions: PageRetryOptions,
    private readonly fetchPage: FetchPage<T>,
  ) {
    super(connection, retryOptions);
  }

  fetch(): Promise<T> {
    const { connection } = this;
    const { signal, plan } = this.retryOptions;
    return connection.pending.track(() => {
      if (signal?.aborted === true) throw cancelledError(signal.reason);
      connection.checkOpen(plan.isStep);
      // The retry budget limits retries to a fraction of all requests. Each request adds to it.
      this.limits.retries.deposit();
      if (signal === undefined) return this.run();
      linkToSignal(signal, this);
      return this.run().finally(() => unlinkFromSignal(signal, this));
    });
  }

  abort(cause: unknown): void {
    this.fail(cancelledError(cause));
  }

  protected override route(nowMs: number): NodeState | undefined {
    // `route` runs once per try, so its second call is the first retry.
    this.#routeCount++;
    // A page that was requested before `close` may still make its first attempt.
    this.connection.checkOpen(this.#routeCount === 1 || this.retryOptions.plan.isStep);
    if (this.#routeCount === 2) this.retryOptions.onFirstRetry?.(this.buildLastError());
    return super.route(nowMs);
  }

  protected override async attempt(
    node: NodeState,
    call: Cancellation,
    timeoutMs: number,
  ): Promise<void> {
    const { connection } = this;
    const fetchPage = (signal: CallSignal) => this.fetchPage(node, timeoutMs, signal);
    const hasOtherNode = () => connection.router.hasOtherHealthyNode(node, connection.nowMs());
    const page = await (this.isHeld
      ? connection.longPolls.run(node, this.key, call, hasOtherNode, fetchPage)
      : fetchPage(call));
    if (this.hasEnded) return;
    if ('code' in page) {
      const { code, message } = page;
      return this.onAttemptFailed(call, { code, message, outcome: 'none', receipt: undefined });
    }
    // The duration of a long poll says nothing about the node's speed, so it is not recorded.
    if (!this.isHeld) this.onAttemptSucceeded(call);
    this.succeed(page);
  }
}

function cancelledError(cause: unknown): KvError {
  return new KvError('CANCELLED', 'The caller canceled the operation.', { cause });
}
