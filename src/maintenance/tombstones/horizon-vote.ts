import { compareHorizons, decideSealedHorizon, isUndecided } from '../../core/records/horizon.js';
import { KvError } from '../../core/errors.js';
import { invariant } from '../../core/invariant.js';
import type { Clock } from '../../io/ports/clock.js';
import { isReplicaFailure, type Peer } from '../../io/messages/peer.js';
import type {
  RpcBody,
  RpcKind,
  RpcResponse,
  RpcRequest,
  HorizonPromise,
} from '../../io/messages/peer-rpcs.js';

const RPC_TIMEOUT_MS = 5_000;

/**
 * Gets all replicas of one partition to agree on a new horizon (core/records/horizon.ts).
 * horizon-round.ts calls the steps in this order:
 *
 * 1. `promise`: Replicas reject new writes at or below the horizon.
 * 2. The caller compares the replicas, and continues only if nothing differs at or below the
 *    horizon.
 * 3. `seal`: Replicas also reject repair copies at or below the horizon, provided that nothing has
 *    changed since the promise.
 * 4. `commit`: Replicas drop the tombstones.
 *
 * Each step must succeed on all replicas. If a method rejects (with a KvError that says why), the
 * vote is over.
 */
export class HorizonVote {
  /**
   * Each replica's change count at the time of its promise. A change after the promise may have
   * escaped the comparison, so a replica seals only if its count is still the same.
   */
  #changeCounts: readonly number[] = [];
  #isSealed = false;

  /** `horizon` must be new, or a late message of an earlier vote could count for this one. */
  constructor(
    readonly partition: number,
    private readonly horizon: Uint8Array,
    readonly replicas: readonly Peer[],
    private readonly clock: Clock,
    /** The version of the member list from which `replicas` were taken. */
    private readonly placementVersion = 1,
  ) {}

  /**
   * Makes all replicas promise the horizon, and finishes any earlier vote that was interrupted.
   * Call this before every comparison, because the seal relies only on a comparison that began
   * after the last promise.
   */
  async promise(): Promise<void> {
    const { partition, horizon } = this;
    const promises = await this.#callAll(() => ['promise-horizon', { partition, horizon }]);
    if (promises.some(({ promised }) => compareHorizons(promised, horizon) > 0)) {
      throw new KvError('REFUSED', 'another node is already advancing the tombstone GC horizon');
    }
    this.#changeCounts = promises.map(({ changeCount }) => changeCount);
    await this.#finishEarlierVote(promises);
  }

  /**
   * Makes all replicas seal the horizon. If one does not, the horizon will never be committed, and
   * all are told to release it, which undoes the seal.
   */
  async seal(): Promise<void> {
    invariant(
      this.#changeCounts.length === this.replicas.length,
      'a tombstone GC horizon would be sealed before all replicas promised it',
    );
    const { partition, horizon } = this;
    try {
      await this.#callAll((replicaIndex) => [
        'seal-horizon',
        { partition, horizon, changeCount: this.#changeCounts[replicaIndex] as number },
      ]);
      this.#isSealed = true;
    } catch (error) {
      // A replica that misses this release is notified in the next vote.
      //
      // `horizon` is the horizon to release, and `promised` identifies the vote that asks for it.
      // They differ only in `#finishEarlierVote`. A replica refuses the call if it has since
      // promised a later vote's horizon.
      await this.#callAll(() => [
        'release-horizon',
        { partition, horizon, promised: horizon },
      ]).catch(() => {});
      throw error;
    }
  }

  /**
   * Commits the horizon, after all replicas have sealed it. A replica that misses the commit is
   * notified in the next vote. Until then, its seal already rejects the same writes and copies.
   */
  async commit(): Promise<void> {
    invariant(this.#isSealed, 'tombstones would be dropped before all replicas sealed the horizon');
    const { partition, horizon } = this;
    await this.#callAll(() => ['commit-horizon', { partition, horizon, promised: horizon }]);
  }

  /**
   * Finishes an earlier vote that stopped after its seal, for example because its node crashed. If
   * any replica has committed that vote's horizon, the others commit it too. Otherwise they release
   * it.
   */
  async #finishEarlierVote(promises: readonly HorizonPromise[]): Promise<void> {
    const committed = promises.map((one) => one.committed);
    const { partition } = this;
    await Promise.all(
      promises.map(async (one, replicaIndex) => {
        // Skip a replica unless it has sealed a horizon and still awaits the commit or release.
        if (!isUndecided(one)) return;
        const request = { partition, horizon: one.sealed, promised: this.horizon };
        const commitOrRelease = decideSealedHorizon(one.sealed, committed);
        await this.#call(replicaIndex, `${commitOrRelease}-horizon`, request);
      }),
    );
  }

  /** Calls all replicas. Waits for every response, even after a failure. */
  async #callAll<K extends RpcKind>(
    buildRequest: (replicaIndex: number) => [kind: K, request: RpcBody<K>],
  ): Promise<RpcResponse<K>[]> {
    const responses = await Promise.allSettled(
      this.replicas.map((_, replicaIndex) =>
        this.#call(replicaIndex, ...buildRequest(replicaIndex)),
      ),
    );
    return responses.map((response) => {
      if (response.status === 'rejected') throw response.reason;
      return response.value;
    });
  }

  async #call<K extends RpcKind>(
    replicaIndex: number,
    kind: K,
    request: RpcBody<K>,
  ): Promise<RpcResponse<K>> {
    const replica = this.replicas[replicaIndex] as Peer;
    const deadlineMs = this.clock.monotonicMs() + RPC_TIMEOUT_MS;
    const versionedRequest = {
      ...request,
      placementVersion: this.placementVersion,
    } as RpcRequest<K>;
    const response = await replica.callRpc(kind, versionedRequest, deadlineMs);
    if (!isReplicaFailure(response)) return response;
    const node = replica.nodeId;
    throw new KvError(response.code, `${node}: ${response.message}`, { node });
  }
}
