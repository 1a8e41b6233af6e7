import { compareHorizons, outcomeOfSealed, isUndecided } from '../../core/records/horizon.js';
import { KvError } from '../../core/errors.js';
import { invariant } from '../../core/invariant.js';
import type { Clock } from '../../io/ports/clock.js';
import { isReplicaFailure, type Peer } from '../../io/messages/peer.js';
import type {
  RpcBody,
  RpcKind,
  RpcReply,
  RpcRequest,
  HorizonPromise,
} from '../../io/messages/peer-rpcs.js';

const ASK_TIMEOUT_MS = 5_000;

/**
 * Moves the tombstone GC horizon of one partition through its steps (core/records/horizon.ts) on
 * all replicas.
 *
 * The order is promise, comparison, seal, commit. The caller does the comparison, and goes on only
 * if nothing differs at or below the horizon. Each step must succeed on all replicas. If a method
 * rejects (with a KvError that says why), the vote is over.
 */
export class HorizonVote {
  /** The mark that each replica returned with its promise. */
  #marks: readonly number[] = [];
  #isSealed = false;

  /** `horizon` must be new, or a late message of an earlier vote could count for this one. */
  constructor(
    readonly partition: number,
    private readonly horizon: Uint8Array,
    readonly replicas: readonly Peer[],
    private readonly clock: Clock,
    private readonly placementVersion = 1,
  ) {}

  /**
   * Makes all replicas promise the horizon, and finishes an earlier vote that was left undecided.
   * Call it again before each further comparison: the seal covers only what was compared after the
   * last promise.
   */
  async promise(): Promise<void> {
    const { partition, horizon } = this;
    const promises = await this.#all(() => ['promise-horizon', { partition, horizon }]);
    if (promises.some(({ promised }) => compareHorizons(promised, horizon) > 0)) {
      throw new KvError('REFUSED', 'another node is moving the tombstone GC horizon already');
    }
    this.#marks = promises.map(({ mark }) => mark);
    await this.#finishEarlier(promises);
  }

  /**
   * Makes all replicas seal the horizon. If one does not, the horizon will never be committed, and
   * the others are told to release it.
   */
  async seal(): Promise<void> {
    invariant(
      this.#marks.length === this.replicas.length,
      'a tombstone GC horizon would be sealed before all replicas promised it',
    );
    const { partition, horizon } = this;
    try {
      await this.#all((place) => [
        'seal-horizon',
        { partition, horizon, mark: this.#marks[place] as number },
      ]);
      this.#isSealed = true;
    } catch (error) {
      // A replica that misses this is told in the next vote.
      await this.#all(() => ['release-horizon', { partition, horizon, promised: horizon }]).catch(
        () => {},
      );
      throw error;
    }
  }

  /**
   * Commits the horizon, after all have sealed it. A replica that misses this is told in the next
   * vote. Until then it behaves the same.
   */
  async commit(): Promise<void> {
    invariant(this.#isSealed, 'tombstones would be dropped before all replicas sealed the horizon');
    const { partition, horizon } = this;
    await this.#all(() => ['commit-horizon', { partition, horizon, promised: horizon }]);
  }

  async #finishEarlier(promises: readonly HorizonPromise[]): Promise<void> {
    const committed = promises.map((one) => one.committed);
    const { partition } = this;
    await Promise.all(
      promises.map(async (one, place) => {
        if (!isUndecided(one)) return;
        const request = { partition, horizon: one.sealed, promised: this.horizon };
        await this.#ask(place, `${outcomeOfSealed(one.sealed, committed)}-horizon`, request);
      }),
    );
  }

  /** Asks all replicas. Waits for every answer, even after a failure. */
  async #all<K extends RpcKind>(
    ask: (place: number) => [kind: K, request: RpcBody<K>],
  ): Promise<RpcReply<K>[]> {
    const answers = await Promise.allSettled(
      this.replicas.map((_, place) => this.#ask(place, ...ask(place))),
    );
    return answers.map((answer) => {
      if (answer.status === 'rejected') throw answer.reason;
      return answer.value;
    });
  }

  async #ask<K extends RpcKind>(place: number, kind: K, request: RpcBody<K>): Promise<RpcReply<K>> {
    const replica = this.replicas[place] as Peer;
    const deadlineMs = this.clock.monotonicMs() + ASK_TIMEOUT_MS;
    const placed = { ...request, placementVersion: this.placementVersion } as RpcRequest<K>;
    const answer = await replica.ask(kind, placed, deadlineMs);
    if (!isReplicaFailure(answer)) return answer;
    const node = replica.nodeId;
    throw new KvError(answer.code, `${node}: ${answer.message}`, { node });
  }
}
