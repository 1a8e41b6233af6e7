import { INTENT_WAIT_MS, LONG_SILENCE_MS, MIN_SILENCE_MS } from '../../../core/load/tuning.js';
import { RESTART_WAIT_MS } from '../../../core/maintenance-timing.js';
import { isReplicaFailure, readFromPeer, type HashedKey } from '../../../io/messages/peer.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { refused } from '../../../replica/failure.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext, StagingPorts } from '../../context.js';
import type { PeerState } from '../../peers/peer-state.js';
import { routeOf, type Route } from '../../peers/routes.js';
import { asKvError } from '../multi-step-request.js';
import type { StageRecovery } from './stage-recovery.js';

/** Ages are counted in checks, so that a pause of this process makes nothing seem abandoned. */
const CHECK_MS = MIN_SILENCE_MS / 2;

const WARNINGS = {
  'stage.waiting':
    'a transaction may have been acknowledged, but its outcome depends on a replica that is missing; ' +
    `bring it back within ${RESTART_WAIT_MS / 1_000} s (see kvctl doctor)`,
  'stage.given-up':
    'a transaction is being aborted without a replica that did not return; ' +
    'if a disk lost its last write, it may have been acknowledged, so check its keys',
};

/** The attempts to recover one stage. Times are ages of the stage, except `missingSinceMs`. */
interface Attempts {
  /** While one runs: when it began, or when the stage's waiters were last refused. */
  runningSinceMs?: number | undefined;
  /**
   * Since when a round has had a majority, but needed a missing replica, during each of them. It is
   * a reading of `#awakeMs`.
   */
  missingSinceMs?: number | undefined;
  /** Whether that has happened since the last one began. */
  isMissingReplica?: boolean;
  /** The last event that was logged about that wait. */
  logged?: keyof typeof WARNINGS;
  /** Why the last one failed. */
  obstacle?: string;
  nextAtMs: number;
}

/**
 * Decides when to recover the local replica's stages, and refuses the calls that wait for one in
 * vain. Its timing avoids needless rounds and aborts, and bounds the wait after a restart.
 */
export class StageWatchdog {
  readonly #attempts = new WeakMap<Stage, Attempts>();
  /** The coordinators that have yet to answer a probe, each with the time since it was sent. */
  readonly #probes = new Map<PeerState, number>();
  /**
   * A clock that keeps real time on a busy machine, where checks come late. It skips a freeze of
   * this process, during which a missing replica could not have been heard.
   */
  #awakeMs = 0;
  #cancelTimer: CancelTimer | undefined;
  #isStopped = false;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly replica: StagingPorts['replica'],
    private readonly recovery: StageRecovery,
  ) {
    replica.stages.onFirst = () => this.#schedule();
    this.#schedule();
  }

  /** Why the recovery of some stage has failed, if one has. */
  get obstacle(): string | undefined {
    const stages = this.replica.stages.list();
    return stages.map((stage) => this.#attempts.get(stage)?.obstacle).find(Boolean);
  }

  /** See `IntentHandler.givesUpOnMissing`. */
  givesUpOnMissing(decision: HashedKey): boolean {
    const stage = this.replica.stages.find(decision);
    const attempts = stage && this.#attempts.get(stage);
    if (stage === undefined || attempts === undefined) return false;
    attempts.isMissingReplica = true;
    attempts.missingSinceMs ??= this.#awakeMs;
    const givesUp = this.#awakeMs - attempts.missingSinceMs >= RESTART_WAIT_MS;
    // Before the abort is proposed, so that no failure can lose the line.
    if (givesUp) this.#warn('stage.given-up', stage, attempts);
    return givesUp;
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
    for (const stage of this.replica.stages.list()) refuseWaiters(stage, 'the node is stopping');
  }

  #schedule(): void {
    if (this.#isStopped || this.replica.stages.size === 0) return;
    if (this.#cancelTimer !== undefined) return;
    const { clock, timers } = this.context;
    const scheduledAtMs = clock.monotonicMs();
    this.#cancelTimer = timers.after(CHECK_MS, () => {
      this.#cancelTimer = undefined;
      this.#awakeMs += Math.min(clock.monotonicMs() - scheduledAtMs, LONG_SILENCE_MS);
      for (const [peer, waitedMs] of this.#probes) this.#probes.set(peer, waitedMs + CHECK_MS);
      for (const stage of this.replica.stages.list()) this.#check(stage);
      this.#schedule();
    });
  }

  #check(stage: Stage): void {
    const ageMs = (stage.ageMs += CHECK_MS);
    if (ageMs < MIN_SILENCE_MS) return;
    const attempts = this.#attempts.get(stage) ?? { nextAtMs: 0 };
    if (ageMs < attempts.nextAtMs) return;
    const route = routeOf(this.context.routes(), stage.keyHash);
    const patienceMs = this.#computePatienceMs(route);
    const timeoutMs = 2 * Math.max(LONG_SILENCE_MS, patienceMs);
    if (attempts.runningSinceMs === undefined) {
      if (this.#isDue(stage, route, patienceMs)) void this.#run(stage, route, attempts, timeoutMs);
    } else if (ageMs - attempts.runningSinceMs > timeoutMs) {
      // The local disk may hang, and calls must not pile up meanwhile.
      refuseWaiters(stage, 'its release is overdue');
      attempts.runningSinceMs = ageMs;
    }
  }

  /** How long a healthy coordinator may take: eight round trips or syncs, as for an intent. */
  #computePatienceMs({ peers }: Route): number {
    let slowestMs = this.replica.diskTimes.silenceThresholdMs();
    for (const { reads, writes } of peers)
      slowestMs = Math.max(slowestMs, reads.silenceThresholdMs(), writes.silenceThresholdMs());
    return Math.max(INTENT_WAIT_MS, 2 * slowestMs);
  }

  #isDue(stage: Stage, route: Route, patienceMs: number): boolean {
    // This node is still collecting votes. Only a writer ends that, and only if nothing moves.
    if (stage.vote === 'tentative')
      return (
        stage.ageMs >= patienceMs &&
        stage.writes.some((write) => this.replica.stages.hasWaitingWriter(write)) &&
        !route.peers.some(({ peer }) => peer.isTransferring)
      );
    if (stage.ageMs >= patienceMs) return true;
    if (stage.isEnding) return false;
    if (stage.expectsNoRelease || stage.vote === 'withdrawn') return true;
    return stage.isUndecided && this.#isCoordinatorSilent(stage, route);
  }

  #isCoordinatorSilent(stage: Stage, { peers, placementVersion }: Route): boolean {
    const { clock } = this.context;
    const coordinator = peers.find(({ nodeId }) => nodeId === stage.coordinatorId);
    if (coordinator?.local === true) return false;
    const nowMs = clock.monotonicMs();
    if (coordinator === undefined || coordinator.unavailableReason(nowMs)) return true;
    const { reads, peer } = coordinator;
    const waitedMs = this.#probes.get(coordinator);
    if (waitedMs !== undefined)
      return waitedMs >= reads.silenceThresholdMs() && !peer.isTransferring;
    this.#probes.set(coordinator, 0);
    const { key, keyHash } = stage;
    const probe = { key, keyHash, placementVersion, deadlineMs: nowMs + LONG_SILENCE_MS };
    // The probe counts as a read, so that the round does not wait for a silent coordinator again.
    reads.recordSent(nowMs);
    void readFromPeer(peer, 'header', probe).then((response) => {
      this.#probes.delete(coordinator);
      if (isReplicaFailure(response)) reads.recordEnd();
      else reads.recordResponse(nowMs, clock.monotonicMs());
    });
    return false;
  }

  async #run(stage: Stage, route: Route, attempts: Attempts, timeoutMs: number): Promise<void> {
    this.#attempts.set(stage, attempts);
    attempts.runningSinceMs = stage.ageMs;
    attempts.isMissingReplica = false;
    try {
      const result = await this.recovery.recover(stage, route, timeoutMs);
      if (result !== 'no majority') return;
      // This has cost nothing, so the next check tries again.
      attempts.obstacle = 'too few of its replicas are available';
    } catch (error) {
      attempts.nextAtMs = stage.ageMs + INTENT_WAIT_MS;
      attempts.obstacle = asKvError(error).message;
    } finally {
      attempts.runningSinceMs = undefined;
    }
    refuseWaiters(stage, attempts.obstacle);
    if (!attempts.isMissingReplica) attempts.missingSinceMs = undefined;
    else if (attempts.logged === undefined) this.#warn('stage.waiting', stage, attempts);
  }

  #warn(event: keyof typeof WARNINGS, { writes }: Stage, attempts: Attempts): void {
    if (attempts.logged === event) return;
    attempts.logged = event;
    const keys = writes.map(({ key }) => Buffer.from(key).toString());
    this.context.log?.warn({ event, keys }, WARNINGS[event]);
  }
}

function refuseWaiters(stage: Stage, reason: string): void {
  stage.wake(
    refused('UNAVAILABLE', `the key is waiting for a transaction to commit or abort: ${reason}`),
  );
}
