import { hash32 } from '../../../core/records/hash.js';
import { versionOf } from '../../../core/records/record.js';
import { decisionKey } from '../../../core/transactions/decision.js';
import type { CoordinatorContext } from '../../context.js';
import { MultiStepRequest } from '../multi-step-request.js';

/**
 * Reports the keys of the transactions that this node is committing. Before a replica cleans up an
 * old intent or decision, it collects the list of each node, to distinguish a slow transaction from
 * an abandoned one. Keys are reported as hashes, because a collision only delays a cleanup.
 */
export class RunningCommits {
  constructor(
    private readonly context: Pick<
      CoordinatorContext,
      'clock' | 'inFlight' | 'routes' | 'keyGroups'
    >,
  ) {}

  /**
   * Lists the hashes of the keys that this node's commits use, including the key of each commit's
   * decision. A commit that has timed out or been canceled is no longer in `inFlight`, so it counts
   * as abandoned even if some of its rounds are still running.
   */
  listKeyHashes(): number[] {
    return [...this.context.inFlight].flatMap((request) => {
      // `committing` is set only for a commit that has started, and holds the transaction's items.
      if (!(request instanceof MultiStepRequest) || request.committing === undefined) return [];
      const { operation, committing: items } = request;
      // A commit request carries the transaction's first key, and has its id as the record's
      // version.
      const decision = decisionKey(
        operation.key,
        versionOf(operation.record),
        this.context.keyGroups,
      );
      return [hash32(decision), ...items.map(({ key }) => hash32(key))];
    });
  }

  /**
   * Collects the lists of all reachable members, because a locked key does not identify its
   * transaction's coordinator. A member that does not respond by the deadline counts as running no
   * commit.
   */
  async collectKeyHashes(deadlineMs: number): Promise<ReadonlySet<number>> {
    const nowMs = this.context.clock.monotonicMs();
    const responses = await Promise.all(
      this.context
        .routes()
        .members.filter((member) => !member.local && member.unavailableReason(nowMs) === undefined)
        .map(({ peer }) => peer.callRpc('running-commits', {}, deadlineMs)),
    );
    const remote = responses.flatMap((response) =>
      response.kind === 'reply' ? response.keyHashes : [],
    );
    return new Set([...this.listKeyHashes(), ...remote]);
  }
}
