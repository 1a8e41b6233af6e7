import { NO_BYTES } from '../../core/bytes.js';
import { hash32 } from '../../core/records/hash.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { decodeTurn, encodeTicket, type Turn } from '../../core/watch/lock-ticket.js';
import type { NodeLockWait } from '../../io/messages/link.js';
import type { NodeState } from '../routing/node-state.js';
import type { Connection } from '../connection.js';
import { HUNG_MS, WAIT_MS } from '../watch/watch-part.js';

/**
 * A waiter's place in the queue that a replica keeps for a lock or election
 * (coordinator/watch/lock-queues.ts). The waiter long-polls the replica, which grants it a turn
 * when the lock is released. A turn is advisory: it only tells the waiter when to try its
 * compare-and-set.
 */
export class QueuePlace {
  /**
   * Orders the waiters by arrival. Every call sends the same ticket, so the place survives a lost
   * race for the lock and a node failure.
   */
  readonly #ticket: Uint8Array;
  readonly #failed = new Set<NodeState>();

  constructor(
    private readonly connection: Connection,
    private readonly storedKey: Uint8Array,
  ) {
    this.#ticket = encodeTicket(connection.stamp());
  }

  /**
   * Waits for a turn. Returns undefined after `maxWaitMs` or if `signal` fires, and 'no queue' if
   * no replica can provide a queue. Nodes of earlier releases have none.
   */
  async turn(mostMs: number, signal: AbortSignal): Promise<Turn | 'no queue' | undefined> {
    const { connection } = this;
    const untilMs = connection.nowMs() + mostMs;
    for (
      let leftMs = mostMs;
      leftMs > 0 && !signal.aborted;
      leftMs = untilMs - connection.nowMs()
    ) {
      const node = this.#node();
      if (node === undefined) {
        this.#failed.clear();
        return 'no queue';
      }
      const timeoutMs = Math.min(Math.ceil(leftMs), HUNG_MS);
      const answer = await connection.lagging.hold(
        node,
        this.storedKey,
        signal,
        () => true,
        (unwanted) => connection.watchLinks.to(node).page(this.#request(timeoutMs), unwanted),
      );
      if (answer.kind === 'page') {
        const turn = decodeTurn(answer.token);
        if (turn !== undefined) return turn;
      } else if (answer.code === 'TIMED_OUT' && timeoutMs < HUNG_MS) break;
      else if (!node.lagging) this.#failed.add(node);
    }
    return undefined;
  }

  /** Returns the key's first healthy replica, so that all waiters join the same queue. */
  #node(): NodeState | undefined {
    const { map } = this.connection;
    for (const id of map.preferenceOf(hash32(this.storedKey))) {
      const node = map.nodes.find(({ name, open }) => open && name === id);
      if (node !== undefined && !node.lagging && !this.#failed.has(node)) return node;
    }
    return undefined;
  }

  #request(timeoutMs: number): NodeLockWait {
    return {
      kind: 'lock-wait',
      gte: this.storedKey,
      lt: keyAfter(this.storedKey),
      token: this.#ticket,
      waitMs: Math.min(timeoutMs, WAIT_MS),
      timeoutMs,
      level: 'QUORUM',
      keysOnly: true,
      limit: 1,
      reverse: false,
      zone: '',
      traceparent: NO_BYTES,
    };
  }
}
