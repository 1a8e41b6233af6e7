import { NO_BYTES } from '../../../core/bytes.js';
import { decodeTurn, encodeTicket, type LockTurn } from '../../../core/watch/lock-ticket.js';
import type { NodeLockWait } from '../../../io/messages/link.js';
import type { NodeState } from '../../connection/nodes/node-state.js';
import type { Connection } from '../../connection/connection.js';
import { POLL_TIMEOUT_MS, POLL_WAIT_MS } from '../../keys/watch/watch-part.js';

/**
 * A waiter's place in the queue that a replica keeps for a lock or election
 * (coordinator/watch/lock-queues.ts). The waiter long-polls the replica, which grants it a turn
 * when the lock is released. A turn is advisory: it only tells the waiter when to try its
 * compare-and-set.
 */
export class QueuePlace {
  /**
   * A version that orders the waiters by arrival. Every call sends the same ticket, so the place
   * survives a lost race for the lock and a node failure.
   */
  readonly #ticket: Uint8Array;
  readonly #failedNodes = new Set<NodeState>();

  constructor(
    private readonly connection: Connection,
    private readonly storedKey: Uint8Array,
  ) {
    this.#ticket = encodeTicket(connection.stamp());
  }

  /**
   * Waits for a turn. Returns undefined after `maxWaitMs` or if `signal` fires, and 'no queue' if
   * no replica can provide a queue.
   */
  async waitForTurn(
    maxWaitMs: number,
    signal: AbortSignal,
  ): Promise<LockTurn | 'no queue' | undefined> {
    const { connection } = this;
    const untilMs = connection.nowMs() + maxWaitMs;
    for (
      let remainingMs = maxWaitMs;
      remainingMs > 0 && !signal.aborted;
      remainingMs = untilMs - connection.nowMs()
    ) {
      const node = this.#chooseNode();
      if (node === undefined) {
        this.#failedNodes.clear();
        return 'no queue';
      }
      const timeoutMs = Math.min(Math.ceil(remainingMs), POLL_TIMEOUT_MS);
      const response = await connection.longPolls.run(
        node,
        this.storedKey,
        signal,
        /* mayAbandon, if the node lags: */ () => true,
        (callSignal) =>
          connection.longPolls.getLink(node).fetchPage(this.#buildRequest(timeoutMs), callSignal),
      );
      // The call uses the watch protocol, so a successful response is a page. Its token holds the
      // turn, if there is one.
      if (response.kind === 'page') {
        const turn = decodeTurn(response.token);
        if (turn !== undefined) return turn;
        continue;
      }
      // A timeout that was shortened to fit `maxWaitMs` only means that the wait is over.
      const isWaitOver = response.code === 'TIMED_OUT' && timeoutMs < POLL_TIMEOUT_MS;
      if (isWaitOver) break;
      // Try another node. `#chooseNode` already skips a lagging node, but only until it recovers.
      if (!node.health.isLagging) this.#failedNodes.add(node);
    }
    return undefined;
  }

  /** Returns the key's first healthy replica, so that all waiters join the same queue. */
  #chooseNode(): NodeState | undefined {
    const { map } = this.connection;
    for (const id of map.preferenceOf(this.storedKey)) {
      const node = map.nodes.find(({ name, open }) => open && name === id);
      if (node !== undefined && !node.health.isLagging && !this.#failedNodes.has(node)) return node;
    }
    return undefined;
  }

  #buildRequest(timeoutMs: number): NodeLockWait {
    return {
      kind: 'lock-wait',
      lockKey: this.storedKey,
      ticket: this.#ticket,
      waitMs: Math.min(timeoutMs, POLL_WAIT_MS),
      timeoutMs,
      level: 'QUORUM',
      zone: '',
      traceparent: NO_BYTES,
    };
  }
}
