import { NO_BYTES } from '../../core/bytes.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { KvError } from '../../core/errors.js';
import { INTENT_WAIT_MS, LONG_SILENCE_MS, MIN_SILENCE_MS } from '../../core/load/tuning.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { higherVersion } from '../../core/records/version.js';
import { ABORTED } from '../../core/transactions/decision.js';
import { isReplicaFailure, readFromPeer, type ApplyResponse } from '../../io/messages/peer.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { refused } from '../../replica/failure.js';
import type { Stage } from '../../replica/stages/stage.js';
import type { CoordinatorContext, StagingPorts } from '../context.js';
import type { PeerState } from '../peer-state.js';
import { Route, routeOf } from '../routes.js';
import type { Decisions } from './decisions.js';
import { asKvError } from './multi-step-request.js';
import type { StageReleases } from './stage-releases.js';

/** Time is counted in checks, so that a pause of this process makes nothing seem abandoned. */
const CHECK_MS = MIN_SILENCE_MS / 2;

/**
 * Decides and releases the local replica's stages whose release does not come. It is always safe:
 * the timing only avoids needless rounds and aborts.
 */
export class StageRecovery {
  /** Why the last recovery failed. */
  obstacle: string | undefined;
  /** The stages that are being recovered, each with the time since its waiters were last refused. */
  readonly #running = new Map<Stage, number>();
  /** The coordinators that have yet to answer a probe, each with the time since it was sent. */
  readonly #probes = new Map<PeerState, number>();
  #cancelTimer: CancelTimer | undefined;
  #isStopped = false;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly ports: StagingPorts,
    private readonly decisions: Decisions,
    private readonly releases: StageReleases,
  ) {
    ports.replica.stages.onFirst = () => this.#schedule();
    this.#schedule();
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
    for (const stage of this.ports.replica.stages.list())
      refuseWaiters(stage, 'the node is stopping');
  }

  #schedule(): void {
    if (this.#isStopped || this.ports.replica.stages.size === 0) return;
    this.#cancelTimer ??= this.context.timers.after(CHECK_MS, () => {
      this.#cancelTimer = undefined;
      for (const [peer, waitedMs] of this.#probes) this.#probes.set(peer, waitedMs + CHECK_MS);
      for (const stage of this.ports.replica.stages.list()) this.#check(stage);
      this.#schedule();
    });
  }

  #check(stage: Stage): void {
    stage.ageMs += CHECK_MS;
    if (stage.ageMs < Math.max(MIN_SILENCE_MS, stage.retryAtAgeMs)) return;
    const route = routeOf(this.context.routes(), stage.keyHash);
    const patienceMs = this.#computePatienceMs(route);
    const timeoutMs = 2 * Math.max(LONG_SILENCE_MS, patienceMs);
    const runningMs = this.#running.get(stage);
    if (runningMs !== undefined) {
      // The local disk may hang, and calls must not pile up meanwhile.
      if (runningMs > timeoutMs) refuseWaiters(stage, 'its release is overdue');
      this.#running.set(stage, runningMs > timeoutMs ? 0 : runningMs + CHECK_MS);
    } else if (stage.ageMs >= patienceMs || this.#seemsAbandoned(stage, route)) {
      void this.#run(stage, route, timeoutMs);
    }
  }

  /** How long a healthy coordinator may take: eight round trips or syncs, as for an intent. */
  #computePatienceMs({ peers }: Route): number {
    let slowestMs = this.ports.replica.diskTimes.silenceThresholdMs();
    for (const { reads, writes } of peers)
      slowestMs = Math.max(slowestMs, reads.silenceThresholdMs(), writes.silenceThresholdMs());
    return Math.max(INTENT_WAIT_MS, 2 * slowestMs);
  }

  #seemsAbandoned(stage: Stage, { peers, placementVersion }: Route): boolean {
    if (stage.expectsNoRelease) return !stage.isEnding;
    const coordinator = peers.find(({ nodeId }) => nodeId === stage.coordinatorId);
    if (stage.decision !== undefined || stage.isEnding || coordinator?.local === true) return false;
    const nowMs = this.context.clock.monotonicMs();
    if (coordinator === undefined || coordinator.unavailableReason(nowMs)) return true;
    const waitedMs = this.#probes.get(coordinator);
    if (waitedMs !== undefined)
      return waitedMs >= coordinator.reads.silenceThresholdMs() && !coordinator.peer.isTransferring;
    this.#probes.set(coordinator, 0);
    const { key, keyHash } = stage;
    const probe = { key, keyHash, placementVersion, deadlineMs: nowMs + LONG_SILENCE_MS };
    void readFromPeer(coordinator.peer, 'header', probe).then((response) => {
      this.#probes.delete(coordinator);
      if (isReplicaFailure(response)) return;
      // This node may send the coordinator no other reads by which to judge the next probe.
      const answeredAtMs = this.context.clock.monotonicMs();
      coordinator.reads.recordLatency(answeredAtMs - nowMs, answeredAtMs);
    });
    return false;
  }

  async #run(stage: Stage, route: Route, timeoutMs: number): Promise<void> {
    this.#running.set(stage, 0);
    try {
      await this.recover(stage, route, timeoutMs);
    } catch (error) {
      this.obstacle = asKvError(error).message;
      refuseWaiters(stage, this.obstacle);
      stage.retryAtAgeMs = stage.ageMs + INTENT_WAIT_MS;
    } finally {
      this.#running.delete(stage);
    }
  }

  /** Makes one attempt. Rejects with a KvError. */
  async recover(stage: Stage, replicas: Route, timeoutMs: number): Promise<void> {
    const { clock } = this.context;
    const { replica } = this.ports;
    const { key, keyHash } = stage;
    const partition = partitionOf(keyHash);
    if (!replica.memberList.serves(partition)) return replica.discardUnservedStages();
    const own = replicas.peers.filter(({ local }) => local);
    if (stage.decision !== undefined && (await this.#release(own, key, stage.decision))) return;

    const route = await this.chooseDeciders(partition, replicas);
    const isUp = (peer: PeerState): boolean =>
      peer.peer.connected && peer.unavailableReason(clock.monotonicMs()) === undefined;
    const available = route.peers.filter(isUp);
    if (available.length < route.quorum || !available.some(({ local }) => local)) {
      // This costs nothing, so the next check tries again.
      this.obstacle = 'too few of its replicas are available';
      return refuseWaiters(stage, this.obstacle);
    }

    // The local replica must be able to store the decision.
    const ballotMustExceed = higherVersion(
      horizonVersion(replica.promises.of(key, keyHash) ?? NO_BYTES),
      horizonVersion(replica.horizons.of(partition).promised),
    );
    const scope = { deadlineMs: clock.monotonicMs() + timeoutMs, traceparent: NO_BYTES };
    const options = { proposed: ABORTED, ballotMustExceed, recoverOn: route };
    const record = await this.decisions.choose(key, options, scope);
    stage.learn(record);
    await this.#release(route.peers, key, record);
  }

  /** Returns false if the local replica needs a higher ballot. Rejects if it fails otherwise. */
  async #release(
    peers: readonly PeerState[],
    key: Uint8Array,
    record: Uint8Array,
  ): Promise<boolean> {
    const response = await new Promise<ApplyResponse>((resolve) =>
      this.releases.send(peers, 'release', key, record, ({ local }, answer) => {
        if (local) resolve(answer);
      }),
    );
    if (!isReplicaFailure(response)) return true;
    if (response.promised !== undefined) return false;
    throw new KvError(response.code, response.message);
  }

  /** If a rescue has left less than a majority, all survivors decide together. */
  async chooseDeciders(partition: number, route: Route): Promise<Route> {
    const survivors = await this.ports.findSurvivors(partition);
    const peers = route.peers.filter(({ nodeId }) => survivors?.includes(nodeId) ?? true);
    if (peers.length >= route.quorum || peers.length === 0) return route;
    return new Route(peers, route.placementVersion, peers.length);
  }
}

function refuseWaiters(stage: Stage, reason: string): void {
  stage.wake(
    refused('UNAVAILABLE', `the key is waiting for a transaction to commit or abort: ${reason}`),
  );
}
