import {
  formatFeaturesOf,
  mayFinalizeWithout,
  missingFrom,
  pendingOf,
  type Finalized,
} from '../core/cluster/features.js';
import { invalidArgument, KvError, type KvErrorDetails } from '../core/errors.js';
import { refusedChange } from '../core/members/member-change.js';
import { isReplicaFailure, type Peer } from '../io/messages/peer.js';
import type { RpcReply } from '../io/messages/peer-rpcs.js';
import type { IntroducedPeer } from '../replica/membership/introduced-peer.js';
import { NOT_FINALIZED } from '../replica/store/folder-format.js';
import { untilAborted, Task } from './loop.js';
import type { Parts } from './node-parts.js';

const NEW_CLUSTER_TIMEOUT_MS = 5_000;
/** A new cluster tries again after this long, or as soon as a member connects. */
const PAUSE_MS = 250;
/** How long a new cluster that serves waits for members that have never started. */
const MISSING_MS = 5_000;

const NOTHING_CHANGED: KvErrorDetails = {
  advice:
    'Wait until `kvctl cluster status` shows that all members serve. If one is gone for good, name it with --dead.',
};
const PARTLY_DONE: KvErrorDetails = {
  outcome: 'unknown',
  advice:
    'Do not go back to the earlier release. Run `kvctl cluster finalize` again when all members serve.',
};

interface FinalizerOptions extends Parts<'replica' | 'placement' | 'clock' | 'timers' | 'log'> {
  readonly others: () => readonly IntroducedPeer[];
}

/**
 * Makes an upgrade final.
 *
 * It is not enough that all members run the new release now. One of them could be started with the
 * earlier release a moment later, and would misread what the others send it. So there are three
 * steps, and each begins only when every member has answered the one before:
 *
 * 1. Each member says what it knows. If one lacks a feature, nothing changes.
 * 2. Each syncs the features to disk as `needs`. From then on the earlier release cannot open its
 *    folder, and it refuses nodes of that release.
 * 3. Each syncs them as `final`, and may use them.
 *
 * The steps only add names. So they can be repeated after a failure, and by several nodes at once.
 * CockroachDB raises its cluster version in a similar way.
 */
export class Finalizer extends Task<FinalizerOptions> {
  readonly #features: readonly string[] = formatFeaturesOf(this.options.replica.features.knows);

  protected run(): Promise<void> {
    return untilAborted(this.#finalizeIfNew(), this.signal);
  }

  protected failed(err: unknown): void {
    const message = 'the new cluster was not finalized; run `kvctl cluster finalize`';
    this.options.log.error({ event: 'cluster.not-finalized', err }, message);
  }

  /**
   * Finalizes all members but the `dead`. Resolves with the features that were not final on all of
   * them before. Rejects with a KvError.
   */
  async finalize(dead: readonly string[], deadlineMs: number): Promise<string[]> {
    if (this.options.replica.list.layout.isChanging)
      throw refusedChange('a member change is under way', 'See `kvctl cluster changes`.');
    const members = this.#membersWithout(dead);
    const replies = await this.#check(members, deadlineMs);
    await this.#write(members, deadlineMs);
    return this.#features.filter((name) =>
      replies.some(({ features }) => !features.final.includes(name)),
    );
  }

  /**
   * A new cluster has no release to go back to, so the first of its members that serve finalizes
   * it. Any other cluster waits for its operator.
   */
  async #finalizeIfNew(): Promise<void> {
    const { replica, others, placement, clock } = this.options;
    const { features, nodeId, list } = replica;
    if (list.layout.list.version !== 1 || !list.layout.has(nodeId)) return;
    const all = [replica, ...others()];
    let waitingSinceMs = clock.monotonicMs();
    while (!this.signal.aborted && features.isNew && pendingOf(features.own).length > 0) {
      await this.wake.wait(PAUSE_MS);
      const members = all.filter(({ connected }) => connected);
      const missing = all.filter(({ connected }) => !connected).map((member) => member.nodeId);
      const isFirst = placement().members.find(({ id }) => !missing.includes(id))?.id === nodeId;
      if (missing.length === 0 && !isFirst) return;
      if (missing.length > 0) {
        // One that has been met may have an earlier release, or data.
        const mayGoOn =
          isFirst &&
          missing.every((id) => features.knownBy(id) === undefined) &&
          mayFinalizeWithout(placement(), missing);
        if (!mayGoOn) waitingSinceMs = clock.monotonicMs();
        if (clock.monotonicMs() - waitingSinceMs < MISSING_MS) continue;
      }
      try {
        const deadlineMs = clock.monotonicMs() + NEW_CLUSTER_TIMEOUT_MS;
        const replies = await this.#check(members, deadlineMs);
        if (replies.every(({ isNew }) => isNew)) await this.#write(members, deadlineMs);
        return;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (!error.retryable) return;
      }
    }
  }

  #membersWithout(dead: readonly string[]): Peer[] {
    const { replica, others, placement } = this.options;
    for (const id of dead) {
      const peer = others().find(({ nodeId }) => nodeId === id);
      if (id === replica.nodeId || peer?.reachable === true) {
        throw new KvError('REFUSED', `${id} is not dead: it is connected`, {
          advice: `Nothing was changed. Leave ${id} out of --dead, or stop it first.`,
        });
      }
      if (peer === undefined) {
        const ids = placement().members.map((member) => member.id);
        throw invalidArgument('dead', `"${id}" is none of the members ${ids.join(', ')}`);
      }
    }
    if (!mayFinalizeWithout(placement(), dead)) {
      throw new KvError('REFUSED', `too few members are left without ${dead.join(', ')}`, {
        advice:
          'Nothing was changed. The others must be a majority of the members, and at least half of the replicas of every key. Start more members.',
      });
    }
    return [replica, ...others().filter(({ nodeId }) => !dead.includes(nodeId))];
  }

  async #check(members: readonly Peer[], deadlineMs: number): Promise<RpcReply<'finalize'>[]> {
    const { features } = this.options.replica;
    // Release 0.1.0 cannot answer the request, but its introduction has shown what it knows.
    const connected = members.filter((member) => member.connected);
    this.#requireKnown(connected, ({ nodeId }) => features.knownBy(nodeId));
    const replies = await this.#askAll(members, NOT_FINALIZED, deadlineMs, NOTHING_CHANGED);
    this.#requireKnown(members, (_, at) => replies[at]?.features.knows);
    return replies;
  }

  #requireKnown(
    members: readonly Peer[],
    knownBy: (member: Peer, at: number) => readonly string[] | undefined,
  ): void {
    const old = members
      .filter((member, at) => missingFrom(knownBy(member, at) ?? [], this.#features).length > 0)
      .map(({ nodeId }) => nodeId);
    if (old.length === 0) return;
    throw new KvError('NOT_SUPPORTED', `an earlier release still runs on ${old.join(', ')}`, {
      advice: `Nothing was changed. Upgrade ${old.join(', ')} first.`,
    });
  }

  async #write(members: readonly Peer[], deadlineMs: number): Promise<void> {
    const needs = this.#features;
    await this.#askAll(members, { needs, final: [] }, deadlineMs, PARTLY_DONE);
    await this.#askAll(members, { needs, final: needs }, deadlineMs, PARTLY_DONE);
    this.options.log.info(
      { event: 'cluster.finalized', features: needs },
      'the cluster is finalized',
    );
  }

  async #askAll(
    members: readonly Peer[],
    step: Finalized,
    deadlineMs: number,
    ifFailed: KvErrorDetails,
  ): Promise<RpcReply<'finalize'>[]> {
    const answers = await Promise.all(
      members.map((member) => member.ask('finalize', step, deadlineMs)),
    );
    const failures = answers.flatMap((answer, at) =>
      isReplicaFailure(answer) ? [`${members[at]?.nodeId} (${answer.message})`] : [],
    );
    if (failures.length === 0) return answers.filter((answer) => answer.kind === 'reply');
    throw new KvError('UNAVAILABLE', `cannot finalize without ${failures.join(', ')}`, ifFailed);
  }
}
