// Decides whether a node with an empty folder may become part of a cluster. Empty folders cannot
// tell a first start from the loss of every volume, so only an operator creates a cluster:
//
// 1. `kvctl cluster init` calls `initialize` on one node, which checks that all initial members are
//    connected and empty.
// 2. For the duration of that call, the node may join. Once it serves, the cluster exists.
// 3. The other members see a member that serves, and join it.
//
// The permission is never stored or passed on, so it cannot create a second cluster later.

import {
  createClusterExistsError,
  NOT_INITIALIZED_ADVICE,
} from '../../core/cluster/init-messages.js';
import { KvError } from '../../core/errors.js';
import { idsOf } from '../../core/members/member-list.js';
import type { IntroductionResponse } from '../../io/messages/peer-rpcs.js';
import { sleep } from '../../io/ports/timers.js';
import { Loop, untilAborted } from '../loop.js';
import type { PickDeps } from '../maintenance-deps.js';

/** How often `initialize` checks whether the node serves. */
const POLL_MS = 10;

export interface ClusterInitOptions extends PickDeps<
  'replica' | 'clock' | 'timers' | 'timing' | 'log'
> {
  /** Whether the node needs no `kvctl cluster init`. */
  readonly initializesItself: boolean;
  /** Whether the member has responded to an introduction on its current connection. */
  readonly isReachable: (nodeId: string) => boolean;
  /**
   * Adopts the member list of any seed that has a newer one. Resolves with the seeds that are
   * running, but have not sent their list. Never rejects.
   */
  readonly syncWithSeeds: () => Promise<readonly string[]>;
  /** Called when `mayJoin` has become true. */
  readonly onInitializing: () => void;
}

type MemberState = Pick<IntroductionResponse, 'state' | 'clusterIdentity' | 'listVersion'>;

/**
 * While the node waits, the loop keeps querying its seeds. The cluster may have grown beyond the
 * initial members, and a seed that was down at startup may be the only node that knows.
 */
export class ClusterInit extends Loop<ClusterInitOptions> {
  protected readonly name = 'querying the seeds';
  /** Each member's latest response to an introduction. */
  readonly #members = new Map<string, MemberState>();
  #callsInProgress = 0;

  protected pauseMs(): number {
    return this.options.timing.gossipMs;
  }

  protected async work(signal: AbortSignal): Promise<void> {
    if (this.isAwaited) await untilAborted(this.options.syncWithSeeds(), signal);
  }

  onIntroductionResponse(nodeId: string, response: MemberState): void {
    this.#members.set(nodeId, response);
  }

  /** Whether this node may go on to serve from an empty folder, if no member remembers it. */
  get mayJoin(): boolean {
    return (
      this.options.initializesItself ||
      this.#callsInProgress > 0 ||
      [...this.#members.values()].some(({ state }) => state === 'serving')
    );
  }

  /** Whether the node waits for `kvctl cluster init`, and knows of no existing cluster. */
  get isAwaited(): boolean {
    return this.#findSignOfCluster() === undefined && !this.mayJoin;
  }

  /** Returns the error for a client's request, if the node waits for `kvctl cluster init`. */
  checkInitialized(): KvError | undefined {
    // The first test keeps this cheap, since it runs for every request.
    if (!this.options.replica.servingState.isNew || !this.isAwaited) return undefined;
    return new KvError('UNAVAILABLE', `the node is not serving: ${this.explain()}`);
  }

  /** Tells operators why the node may not join, and what to do. */
  explain(): string {
    const sign = this.#findSignOfCluster();
    if (sign !== undefined)
      return `its data folder is empty. The cluster exists (${sign}), but no member is serving. Check that its volume is mounted, and see the status of the other members`;
    return `its data folder is empty, and it has found no cluster. ${NOT_INITIALIZED_ADVICE}`;
  }

  /**
   * Creates the cluster, and resolves when this node serves. Rejects with REFUSED if the cluster
   * exists, and with UNAVAILABLE if a member or running seed that could know of it is silent.
   */
  async initialize(deadlineMs: number): Promise<void> {
    const { replica, clock, timers, log, syncWithSeeds, onInitializing } = this.options;
    const unsyncedSeeds = this.isAwaited ? await syncWithSeeds() : [];
    this.#checkAllEmpty(unsyncedSeeds);
    log.info(
      { event: 'cluster.initializing' },
      'creating a new cluster at the request of an admin',
    );
    this.#callsInProgress++;
    try {
      onInitializing();
      while (replica.servingState.isNew && clock.monotonicMs() < deadlineMs)
        await sleep(timers, POLL_MS);
    } finally {
      this.#callsInProgress--;
    }
    if (replica.servingState.state === 'serving') return;
    const message = `${replica.nodeId} does not serve yet: ${replica.problem ?? replica.servingState.reason}`;
    throw new KvError('UNAVAILABLE', message, {
      outcome: 'unknown',
      advice: 'See `kvctl cluster status`. It is safe to run `kvctl cluster init` again.',
    });
  }

  #checkAllEmpty([unsyncedSeed]: readonly string[]): void {
    const { replica, isReachable } = this.options;
    const sign = this.#findSignOfCluster();
    if (sign !== undefined) throw createClusterExistsError(sign);
    const { nodeId, memberList } = replica;
    if (unsyncedSeed !== undefined) {
      const message = `the seed ${unsyncedSeed} is running, but has not sent its member list to ${nodeId}`;
      throw new KvError('UNAVAILABLE', message, {
        advice: `Nothing was changed, because the cluster may exist. See the logs of ${nodeId} and ${unsyncedSeed}, and run the command again.`,
      });
    }
    const missing = idsOf(memberList.layout.list.members).filter(
      (id) => id !== nodeId && !isReachable(id),
    );
    if (missing.length === 0) return;
    throw new KvError('UNAVAILABLE', `${nodeId} is not connected to ${missing.join(', ')}`, {
      advice: `Nothing was changed. Every initial member must confirm that it has no data. Start ${missing.join(', ')}, or see \`kvctl node status ${nodeId}\` for why it cannot connect.`,
    });
  }

  /** Describes what shows that the cluster has been created before, if anything does. */
  #findSignOfCluster(): string | undefined {
    const { nodeId, servingState, clusterIdentity, memberList } = this.options.replica;
    if (!servingState.isNew || clusterIdentity.id !== '') return `${nodeId} belongs to it`;
    if (memberList.mayHaveChanged) return `${nodeId} has found a later member list than its own`;
    for (const [id, member] of this.#members) {
      if (member.state !== 'waiting' || member.clusterIdentity || member.listVersion !== undefined)
        return `${id} belongs to it`;
    }
    return undefined;
  }
}
