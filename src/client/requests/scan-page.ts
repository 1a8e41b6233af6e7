import type { Cancellation } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import { PAGE_COST } from '../../core/load/tuning.js';
import { createOverloadedError } from '../../core/load/wait-queue.js';
import type { WindowTicket } from '../../core/load/window.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { Connection } from '../connection/connection.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import type { AttemptError } from './attempt-loop.js';
import { RetriedPage, type FetchPage, type PageRetryOptions } from './page-attempts.js';

const ADVICE = 'Start fewer scans, counts and reads of streams at once, or raise timeoutMs.';

/**
 * A page of a scan, which needs a permit in the connection's `PageWindow` to make an attempt.
 *
 * A page that cannot reach its replicas gives up its permit, so that scans of other keys go on. A
 * page that a node has rejected for overload keeps its permit, because the next page would be
 * rejected too.
 */
export class ScanPage<T extends { readonly token: Uint8Array }>
  extends RetriedPage<T>
  implements WindowTicket
{
  /** Whether the page is `outside` the window, `waiting` for a permit, or `running` with one. */
  state: WindowTicket['state'] = 'outside';
  /** What the page counts against the window: not bytes, but its cost in a replica's queue. */
  readonly bytes: number;
  readonly arrivedMs: number;
  #sentAtMs = 0;
  /** Cancels the deadline's timer, which runs only while the page waits for a permit. */
  #cancelWait: CancelTimer | undefined;

  /** `limit` is the number of records that the page may have. */
  constructor(
    connection: Connection,
    options: PageRetryOptions,
    limit: number,
    fetchPage: FetchPage<T>,
  ) {
    super(connection, options, fetchPage);
    this.bytes = limit + PAGE_COST;
    this.arrivedMs = connection.nowMs();
  }

  /** Called by the window when the page gets a permit. */
  start(nowMs: number): void {
    const hasWaited = this.#cancelWait !== undefined;
    this.#stopWaiting();
    if (hasWaited && nowMs >= this.deadlineMs) this.#timeOutUnsent();
    else this.runOrFail(() => (this.phase === 'queued' ? super.begin(nowMs) : super.retry(nowMs)));
  }

  /** Called by the window when it sheds the waiting page under overload. */
  refuse(): void {
    const waitedMs = Math.round(this.connection.nowMs() - this.arrivedMs);
    const message = `no page after a wait of ${waitedMs} ms: this connection is being given more scans than the cluster can handle`;
    this.fail(createOverloadedError(message, ADVICE));
  }

  override fail(error: unknown): void {
    super.fail(error);
    this.#leaveWindow();
  }

  protected override succeed(page: T): void {
    super.succeed(page);
    this.shared.pages.onServed(this);
    this.#leaveWindow();
  }

  protected override begin(nowMs: number): void {
    this.shared.pages.enter(this, nowMs);
    if (this.state !== 'waiting') return;
    const { deadlines } = this.connection;
    this.#cancelWait = deadlines.after(this.deadlineMs - nowMs, () => this.#timeOutUnsent());
  }

  protected override retry(nowMs: number): void {
    if (this.state === 'running') super.retry(nowMs);
    else if (this.state === 'outside') this.begin(nowMs);
  }

  protected override send(node: NodeState, call: Cancellation, timeoutMs: number): void {
    this.#sentAtMs = this.connection.nowMs();
    super.send(node, call, timeoutMs);
  }

  protected override onAttemptFailed(call: Cancellation, error: AttemptError): void {
    if (error.code === 'OVERLOADED')
      this.shared.pages.onRejected(this.#sentAtMs, this.connection.nowMs());
    super.onAttemptFailed(call, error);
  }

  protected override pause(nowMs: number, minDelayMs?: number): void {
    if (this.lastError.code !== 'OVERLOADED') this.#leaveWindow();
    super.pause(nowMs, minDelayMs);
  }

  protected override chooseHedgeNode(
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    if (this.shared.hedging.isWaitingForReplicas(this.callClass, node, sentAtMs, nowMs))
      this.#leaveWindow();
    return super.chooseHedgeNode(node, sentAtMs, nowMs);
  }

  #timeOutUnsent(): void {
    this.#leaveWindow();
    if (this.phase !== 'queued') return this.timeOut();
    const message = `not sent within ${this.options.timeoutMs} ms: too many other scans were in flight on this connection`;
    this.fail(new KvError('TIMED_OUT', message, { advice: ADVICE }));
  }

  #leaveWindow(): void {
    this.#stopWaiting();
    this.shared.pages.leave(this, this.connection.nowMs());
  }

  #stopWaiting(): void {
    this.#cancelWait?.();
    this.#cancelWait = undefined;
  }
}
