import { hash32 } from '../../core/records/hash.js';
import { versionOf } from '../../core/records/record.js';
import { decisionKey } from '../../core/transactions/decision.js';
import type { Part } from '../../core/transactions/transaction.js';
import type { Context } from '../context.js';
import type { StepwiseRequest } from './stepwise-request.js';

/**
 * Tracks which keys the transactions that this node is committing use. Before a replica cleans up
 * an old transaction, it collects these lists to distinguish a slow transaction from an abandoned
 * one. Keys are reported as hashes, because a collision only delays a cleanup.
 */
export class RunningCommits {
  readonly #running = new Map<StepwiseRequest, readonly Part[]>();

  constructor(private readonly context: Pick<Context, 'clock' | 'routes'>) {}

  async track<T>(request: StepwiseRequest, parts: readonly Part[], commit: Promise<T>): Promise<T> {
    this.#running.set(request, parts);
    try {
      return await commit;
    } finally {
      this.#running.delete(request);
    }
  }

  /** Lists the keys and decision keys of this node's commits, unless they timed out or were cancelled. */
  listKeyHashes(): number[] {
    return [...this.#running].flatMap(([{ isInFlight, operation }, parts]) => {
      if (!isInFlight) return [];
      const decision = decisionKey(operation.key, versionOf(operation.record));
      return [hash32(decision), ...parts.map(({ key }) => hash32(key))];
    });
  }

  /**
   * Collects the lists of all reachable members, because a locked key does not identify its
   * transaction's coordinator. A member that does not respond by the deadline counts as running no
   * commit.
   */
  async collectKeyHashes(deadlineMs: number): Promise<ReadonlySet<number>> {
    const nowMs = this.context.clock.monotonicMs();
    const replies = await Promise.all(
      this.context
        .routes()
        .members.filter((member) => !member.local && member.obstacle(nowMs) === undefined)
        .map(({ peer }) => peer.ask('running-commits', {}, deadlineMs)),
    );
    const remote = replies.flatMap((reply) => (reply.kind === 'reply' ? reply.keyHashes : []));
    return new Set([...this.listKeyHashes(), ...remote]);
  }
}
