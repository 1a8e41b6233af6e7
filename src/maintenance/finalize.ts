// Finalizes an upgrade, which lets nodes use features that the previous release cannot read, and so
// rules out a downgrade. It runs on `kvctl cluster finalize`, before a membership change that needs
// a new feature, and automatically in a new cluster.

import {
  filterFormatFeatures,
  mayFinalizeWithout,
  listMissing,
  listPendingFeatures,
  type FinalizedFeatures,
} from '../core/cluster/features.js';
import { invalidArgument, KvError, type KvErrorDetails } from '../core/errors.js';
import { createRefusedChangeError } from '../core/members/member-change.js';
import { isReplicaFailure, type Peer } from '../io/messages/peer.js';
import type { RpcResponse } from '../io/messages/peer-rpcs.js';
import type { IntroducedPeer } from '../replica/membership/introduced-peer.js';
import { NOT_FINALIZED } from '../replica/folder/folder-format.js';
import { untilAborted, Task } from './loop.js';
import type { PickDeps } from './maintenance-deps.js';

const NEW_CLUSTER_TIMEOUT_MS = 5_000;
/** A new cluster retries after this long, or as soon as a member connects. */
const RETRY_PAUSE_MS = 250;
/**
 * How long a new cluster waits for members that have never started, before it finalizes without
 * them. Also how long the other members leave finalizing to the first member in the list.
 */
const MISSING_MEMBER_WAIT_MS = 5_000;

/** The features to finalize, and what the operator is told if that fails. */
interface Goal {
  readonly features: readonly string[];
  readonly adviceIfUnchanged: string;
  readonly adviceIfPartlyDone: string;
}

const UPGRADE_ADVICE = {
  adviceIfUnchanged:
    'Wait until `kvctl cluster status` shows that all members are serving. If one is permanently lost, name it with --dead.',
  adviceIfPartlyDone:
    'Do not downgrade. Run `kvctl cluster finalize` again when all members are serving.',
};
const MEMBER_CHANGE_ADVICE = {
  adviceIfUnchanged:
    'Every member must confirm that its release supports this change. Wait until all members are serving, or name those that are down with --absent.',
  adviceIfPartlyDone:
    'The change has not begun, but some nodes may no longer be able to roll back to an earlier release. Repeat the command when all members are serving.',
};

interface FinalizerOptions extends PickDeps<'replica' | 'placement' | 'clock' | 'timers' | 'log'> {
  readonly others: () => readonly IntroducedPeer[];
}

/**
 * Runs the finalization protocol. There are three entry points: `finalize` for the operator's
 * command, `finalizeFeatures` for a membership change, and `run`, which the base class calls at
 * startup.
 *
 * It is not enough that all members run the new release now. One member could be restarted with the
 * earlier release a moment later, and would misread what the others send it. There are therefore
 * three steps, and each begins only when every member has responded to the previous step:
 *
 * 1. Each member reports the features that it supports. If a member lacks one, nothing changes.
 * 2. Each member syncs the features to disk as `needs`. From then on, the earlier release cannot
 *    open the member's folder, and the member refuses nodes of that release.
 * 3. Each member syncs the features as `final`, and may use them.
 *
 * The steps only add feature names, so they can be repeated after a failure, and by several nodes
 * at once. CockroachDB raises its cluster version in a similar way.
 */
export class Finalizer extends Task<FinalizerOptions> {
  readonly #upgrade: Goal = {
    // Of the features that this release supports, those that an earlier release cannot read.
    features: filterFormatFeatures(this.options.replica.features.knows),
    ...UPGRADE_ADVICE,
  };
  /** Whether `run`, the automatic finalization of a new cluster, has ended. */
  #hasEnded = false;
  /** Why the last attempt to finalize a new cluster has failed. */
  #lastFailure: string | undefined;

  protected run(): Promise<void> {
    return untilAborted(this.#finalizeIfNew(), this.signal).finally(() => (this.#hasEnded = true));
  }

  protected onFailure(err: unknown): void {
    const message = 'the new cluster was not finalized; run `kvctl cluster finalize`';
    this.options.log.error({ event: 'cluster.not-finalized', err }, message);
  }

  /**
   * Finalizes all members but the `dead`. Resolves with the features that were newly finalized on
   * at least one member. Rejects with a KvError.
   */
  async finalize(dead: readonly string[], deadlineMs: number): Promise<string[]> {
    if (this.options.replica.memberList.layout.isChanging)
      throw createRefusedChangeError(
        'a membership change is in progress',
        'See `kvctl cluster changes`.',
      );
    const members = this.#selectMembersExcept(dead);
    const responses = await this.#checkSupport(this.#upgrade, members, deadlineMs);
    await this.#persistFeatures(this.#upgrade, members, deadlineMs);
    return this.#upgrade.features.filter((name) =>
      responses.some(({ features }) => !features.final.includes(name)),
    );
  }

  /**
   * Finalizes the features that a member change is about to use, on all members but the `absent`.
   * `dryRun` only checks that it could. Rejects with a KvError.
   */
  async finalizeFeatures(
    features: readonly string[],
    absent: readonly string[],
    deadlineMs: number,
    dryRun: boolean,
  ): Promise<void> {
    const goal = { features, ...MEMBER_CHANGE_ADVICE };
    const members = this.#selectMembersExcept(absent);
    await this.#checkSupport(goal, members, deadlineMs);
    if (!dryRun) await this.#persistFeatures(goal, members, deadlineMs);
  }

  /**
   * Returns why the node must not report ready yet, or undefined if it may.
   *
   * A new cluster reports ready only after it has finalized itself. Otherwise a member could fail
   * first and block finalization, and transactions would stay unavailable.
   */
  whyNotReady(): string | undefined {
    if (this.#hasEnded || !this.#isNewAndPending()) return undefined;
    const missing = this.#missingIds();
    // A member's features are known from its first connection on.
    const neverSeen = missing.filter(
      (id) => !this.options.replica.features.featuresSupportedBy(id),
    );
    // If finalization needs members that have never started, do not delay readiness, or startup
    // could deadlock. With one replica per key, for example, the next node may be started only once
    // this one is ready.
    if (!this.#mayLeaveOut(neverSeen)) return undefined;
    const enabling = 'the new cluster is enabling its features';
    if (missing.length === 0)
      return this.#lastFailure === undefined ? enabling : `${enabling}, but ${this.#lastFailure}`;
    const waiting = `${enabling}, and is waiting for ${missing.join(', ')}`;
    // Too many members are missing for `--dead`. kvctl adds its general advice for a lost majority.
    if (!mayFinalizeWithout(this.options.placement(), missing)) return waiting;
    const advised = `${waiting}. If this persists, start the missing nodes`;
    // Nodes refuse to finalize until they have agreed on the identity of the cluster.
    if (this.options.replica.clusterIdentity.id === '') return advised;
    return `${advised}, or continue without them: \`kvctl cluster finalize --dead ${missing.join()}\``;
  }

  /** Whether this process started as a new node, and has features that are not final yet. */
  #isNewAndPending(): boolean {
    const { features } = this.options.replica;
    return features.isNew && listPendingFeatures(features.report).length > 0;
  }

  /** The members that are not connected and serving, possibly including this node. */
  #missingIds(): string[] {
    const { replica, others } = this.options;
    return [replica, ...others()].filter(({ connected }) => !connected).map(({ nodeId }) => nodeId);
  }

  /**
   * Whether finalization may skip these members. A member that has ever connected may have data or
   * an earlier release, so it is never skipped. The remaining members must also be a majority of
   * the cluster, and at least half of the replicas of every partition.
   */
  #mayLeaveOut(missing: readonly string[]): boolean {
    const { replica, placement } = this.options;
    return (
      missing.every((id) => replica.features.featuresSupportedBy(id) === undefined) &&
      mayFinalizeWithout(placement(), missing)
    );
  }

  /**
   * Finalizes the cluster if it is new, because a new cluster has no earlier release to go back to.
   * The first connected member in the list does the work. The other members wait longer, and take
   * over if it has not finished by then.
   */
  async #finalizeIfNew(): Promise<void> {
    const { replica, others, placement, clock } = this.options;
    const { nodeId, memberList } = replica;
    // Version 1 is the initial member list.
    if (memberList.layout.list.version !== 1 || !memberList.layout.has(nodeId)) return;
    let waitingSinceMs = clock.monotonicMs();
    while (!this.signal.aborted && this.#isNewAndPending()) {
      // Sleeps for the pause, or until a member connects.
      await this.wake.wait(RETRY_PAUSE_MS);
      const missing = this.#missingIds();
      // Keep restarting the wait for as long as finalization cannot do without the missing members.
      if (!this.#mayLeaveOut(missing)) waitingSinceMs = clock.monotonicMs();
      const isFirst = placement().members.find(({ id }) => !missing.includes(id))?.id === nodeId;
      const waitForMissingMs = missing.length > 0 ? MISSING_MEMBER_WAIT_MS : 0;
      const waitForFirstMs = isFirst ? 0 : MISSING_MEMBER_WAIT_MS;
      if (clock.monotonicMs() - waitingSinceMs < waitForMissingMs + waitForFirstMs) continue;
      const members = [replica, ...others()].filter(({ connected }) => connected);
      try {
        const deadlineMs = clock.monotonicMs() + NEW_CLUSTER_TIMEOUT_MS;
        const responses = await this.#checkSupport(this.#upgrade, members, deadlineMs);
        // If any member has served from another folder or with another release, the cluster is not
        // new after all. Finalizing is then left to the operator.
        if (responses.every(({ isNew }) => isNew))
          await this.#persistFeatures(this.#upgrade, members, deadlineMs);
        return;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (!error.retryable) return;
        this.#lastFailure = error.message;
      }
    }
  }

  /** Returns all members but the `dead`. Throws if finalization may not leave those out. */
  #selectMembersExcept(dead: readonly string[]): Peer[] {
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
        throw invalidArgument('dead', `"${id}" is not one of the members ${ids.join(', ')}`);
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

  /** Runs step 1. Rejects unless every member supports the goal's features. */
  async #checkSupport(
    goal: Goal,
    members: readonly Peer[],
    deadlineMs: number,
  ): Promise<RpcResponse<'finalize'>[]> {
    // `NOT_FINALIZED` names no features, so this request only reads each member's state.
    const responses = await this.#callAll(members, NOT_FINALIZED, deadlineMs, {
      advice: goal.adviceIfUnchanged,
    });
    const outdatedIds = members
      .filter(
        (_, index) => listMissing(responses[index]?.features.knows ?? [], goal.features).length > 0,
      )
      .map(({ nodeId }) => nodeId);
    if (outdatedIds.length === 0) return responses;
    throw new KvError(
      'NOT_SUPPORTED',
      `an earlier release still runs on ${outdatedIds.join(', ')}`,
      {
        advice: `Nothing was changed. Upgrade ${outdatedIds.join(', ')} first.`,
      },
    );
  }

  /** Runs steps 2 and 3. */
  async #persistFeatures(goal: Goal, members: readonly Peer[], deadlineMs: number): Promise<void> {
    const needs = goal.features;
    const partlyDone: KvErrorDetails = { outcome: 'unknown', advice: goal.adviceIfPartlyDone };
    await this.#callAll(members, { needs, final: [] }, deadlineMs, partlyDone);
    await this.#callAll(members, { needs, final: needs }, deadlineMs, partlyDone);
    this.options.log.info(
      { event: 'cluster.finalized', features: needs },
      'the cluster is finalized',
    );
  }

  async #callAll(
    members: readonly Peer[],
    step: FinalizedFeatures,
    deadlineMs: number,
    ifFailed: KvErrorDetails,
  ): Promise<RpcResponse<'finalize'>[]> {
    const responses = await Promise.all(
      members.map((member) => member.callRpc('finalize', step, deadlineMs)),
    );
    const failures = responses.flatMap((response, index) =>
      isReplicaFailure(response) ? [`${members[index]?.nodeId} (${response.message})`] : [],
    );
    if (failures.length === 0) return responses.filter((response) => response.kind === 'reply');
    throw new KvError('UNAVAILABLE', `cannot finalize without ${failures.join(', ')}`, ifFailed);
  }
}
