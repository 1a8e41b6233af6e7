import { Cancellation, type CallSignal } from '../../core/cancellation.js';
import { ERROR_CODES, KvError, type ErrorCode } from '../../core/errors.js';
import type { NodeFailure } from '../../io/messages/link.js';
import type { Connection } from '../connection.js';
import type { NodeState } from '../routing/node-state.js';
import {
  countAttempts,
  describeAttempts,
  FAILURES_OF_THE_NODE,
  type PastAttempt,
} from './attempts.js';
import type { HedgedRequest } from './hedging.js';
import type { Plan } from './request-options.js';
import { abortWith, releaseFrom } from './signals.js';

export type PageFailure = Pick<NodeFailure, 'code' | 'message'>;

interface Paged {
  readonly token: Uint8Array;
}

/** One call to one node. `unwanted` fires when nobody waits for its answer any more. */
type Ask<T> = (
  node: NodeState,
  timeoutMs: number,
  unwanted: CallSignal,
) => Promise<T | PageFailure>;

/** How the attempts at one page are spread over nodes and time. */
interface PageRetries {
  /** `timeoutMs` covers all attempts. The first one is made in any case. */
  readonly plan: Pick<Plan, 'zone' | 'timeoutMs'>;
  /** The node holds the call open on purpose. So it is not hedged, but left if the node lags. */
  readonly isHeld?: boolean;
  /** Where the range begins. */
  readonly key: Uint8Array;
  /** Chooses among equally good nodes. */
  readonly keyHash: number;
  readonly signal: AbortSignal | undefined;
  /** May replace the node that routing has chosen. */
  readonly choose?: (best: NodeState) => NodeState | undefined;
  readonly onFirstRetry?: ((error: KvError) => void) | undefined;
}

/** Requests a page of a scan or snapshot. After a failure asks again, another node if it can. */
export function retryPage<T extends Paged>(
  connection: Connection,
  retries: PageRetries,
  ask: Ask<T>,
): Promise<T> {
  return connection.window.during(() => new PageAttempts(connection, retries, ask).run());
}

class PageAttempts<T extends Paged> implements HedgedRequest {
  readonly kind = 'get';
  readonly callClass = 'page';
  readonly batchedBytes = 0;
  readonly sharesCoordinator = false;
  readonly options: HedgedRequest['options'];
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly tried: PastAttempt[] = [];
  readonly #deadlineMs: number;
  readonly #unwanted = new Cancellation();

  constructor(
    private readonly connection: Connection,
    private readonly retries: PageRetries,
    private readonly ask: Ask<T>,
  ) {
    this.options = retries.plan;
    this.key = retries.key;
    this.keyHash = retries.keyHash;
    this.#deadlineMs = connection.nowMs() + retries.plan.timeoutMs;
  }

  async run(): Promise<T> {
    const { signal } = this.retries;
    if (signal !== undefined) abortWith(signal, this.#unwanted);
    try {
      return await this.#untilAnswered();
    } finally {
      if (signal !== undefined) releaseFrom(signal, this.#unwanted);
      this.#unwanted.abort();
    }
  }

  async #untilAnswered(): Promise<T> {
    const { connection, tried } = this;
    const { plan, signal, onFirstRetry } = this.retries;
    connection.budget.deposit();
    for (let waits = 0; ; waits++) {
      if (signal?.aborted) throw cancelled(signal);
      connection.checkOpen();
      const nowMs = connection.nowMs();
      if (waits > 0 && this.#deadlineMs - nowMs < 1)
        throw lastFailure(connection, tried, plan.timeoutMs);
      if (waits === 1) onFirstRetry?.(lastFailure(connection, tried));
      const node = this.#chosen(connection.map.route(this, nowMs));
      if (node !== undefined && (tried.length === 0 || connection.budget.withdraw(nowMs))) {
        const page = await this.#hedged(node);
        if (signal?.aborted) throw cancelled(signal);
        if (page !== undefined) return page;
        if (tried.length === 1 && FAILURES_OF_THE_NODE.has(tried[0]?.code as ErrorCode)) continue;
      }
      // At most half of the remaining time, so that the last attempt has time too.
      const mostMs = (this.#deadlineMs - connection.nowMs()) / 2;
      await connection.pause(Math.max(Math.min(connection.backoffMs(waits), mostMs), 1), signal);
    }
  }

  #chosen(best: NodeState | undefined): NodeState | undefined {
    const { choose } = this.retries;
    return best && choose ? choose(best) : best;
  }

  /** Asks `node`, and others too while it is silent. Undefined if all of them have failed. */
  async #hedged(node: NodeState): Promise<T | undefined> {
    const { connection } = this;
    const { hedging, lagging } = connection;
    const sentAtMs = connection.nowMs();
    const attempt: PastAttempt = {
      node,
      call: this,
      sentAtMs,
      outcome: 'none',
      code: undefined,
      message: '',
    };
    const own = this.#answerOf(attempt).then((page) => ({ page }));
    while (this.retries.isHeld !== true && !this.#unwanted.aborted) {
      const lookAtMs = hedging.nextLookMs(this.callClass, node, sentAtMs, connection.nowMs());
      if (await lagging.until(lookAtMs, own)) break;
      const other = this.#chosen(hedging.second(this, node, sentAtMs, connection.nowMs()));
      if (other === undefined || other === node) continue;
      this.#note(attempt);
      const second = this.#hedged(other);
      const page = await Promise.race([own.then((ended) => ended.page ?? second), second]);
      if (page !== undefined) return page;
    }
    return (await own).page;
  }

  /** Undefined after a failure that may pass. Throws any other. */
  async #answerOf(attempt: PastAttempt): Promise<T | undefined> {
    const { connection } = this;
    const { node, sentAtMs } = attempt;
    const ask = (unwanted: CallSignal) =>
      this.ask(node, Math.max(Math.ceil(this.#deadlineMs - sentAtMs), 1), unwanted);
    const mayLeave = () => connection.map.hasOther(node, connection.nowMs());
    const page = await (this.retries.isHeld === true
      ? connection.lagging.hold(node, this.key, this.#unwanted, mayLeave, ask)
      : ask(this.#unwanted));
    if (this.#unwanted.aborted) return undefined;
    const nowMs = connection.nowMs();
    if ('token' in page) {
      if (this.retries.isHeld !== true) node.times.page.measured(nowMs - sentAtMs, nowMs);
      return page;
    }
    const { code, message } = page;
    this.#note(Object.assign(attempt, { code, message }));
    if (code === 'NO_QUORUM') connection.lagging.suspect(node, this.key);
    if (FAILURES_OF_THE_NODE.has(code)) node.failed(nowMs);
    else if (!ERROR_CODES[code].retryable) throw new KvError(code, message, { node: node.name });
    return undefined;
  }

  #note(attempt: PastAttempt): void {
    if (!this.tried.includes(attempt)) this.tried.push(attempt);
  }
}

/** With the code of the last answer, which says more than TIMED_OUT. */
function lastFailure(
  connection: Connection,
  tried: readonly PastAttempt[],
  withinMs?: number,
): KvError {
  const last = tried.at(-1);
  if (last?.code === undefined) {
    return new KvError(
      connection.unreachableCode(),
      `No node is connected: ${connection.unreachable()}`,
    );
  }
  const story = ` (${countAttempts(tried)} at a page within ${withinMs} ms: ${describeAttempts(tried)})`;
  return new KvError(last.code, last.message + (withinMs ? story : ''), { node: last.node.name });
}

function cancelled(signal: AbortSignal): KvError {
  return new KvError('CANCELLED', 'The caller cancelled the scan.', {
    cause: signal.reason as unknown,
  });
}
