// A stage locks its keys until its coordinator releases it. If the coordinator dies or the release
// is lost, the replica must *recover* the stage: it runs a Paxos round on the transaction's
// decision, and releases the stage itself (stage-recovery.ts). This file decides when.

import { INTENT_WAIT_MS, LONG_SILENCE_MS, MIN_SILENCE_MS } from '../../../core/load/tuning.js';
import type { HashedKey } from '../../../io/messages/peer.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { refused } from '../../../replica/failure.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext, StagingPorts } from '../../context.js';
import { routeOf, type Route } from '../../peers/routes.js';
import { asKvError } from '../multi-step-request.js';
import { CoordinatorProbes } from './coordinator-probes.js';
import { MissingReplicaWait } from './missing-replica-wait.js';
import type { StageRecovery } from './stage-recovery.js';

/**
 * Each check adds this interval to the age of every stage, however much time has really passed. A
 * pause of this process therefore does not make a stage look abandoned.
 */
const CHECK_INTERVAL_MS = MIN_SILENCE_MS / 2;
/** A younger stage is left alone, because even a healthy coordinator may pause for this long. */
const MIN_RECOVERY_AGE_MS = MIN_SILENCE_MS;
/** A longer gap between two checks means that this process was frozen. */
const MAX_AWAKE_GAP_MS = LONG_SILENCE_MS;
const RETRY_PAUSE_MS = INTENT_WAIT_MS;

/** What the watchdog keeps for a stage, from the start of the stage's first recovery. */
class RecoveryState {
  /** Set while a recovery runs: the stage's age from which the recovery's timeout counts. */
  runningSinceAgeMs: number | undefined;
  /** No recovery starts before the stage has reached this age. */
  retryAtAgeMs = 0;
  /** Why the last recovery failed. */
  lastError: string | undefined;

  constructor(
    /** Limits the wait for a replica that is down, and that alone can tell the outcome. */
    readonly replicaWait: MissingReplicaWait,
  ) {}
}

/**
 * Checks the local replica's stages periodically, and starts a recovery for each stage whose
 * release is no longer expected. Recovering too early costs a Paxos round and may abort a healthy
 * transaction, while recovering too late keeps keys locked.
 *
 * If a recovery fails or hangs, the watchdog refuses the calls that wait for the stage's keys, so
 * that they do not pile up. It keeps trying until the stage is gone.
 */
export class StageWatchdog {
  readonly #states = new WeakMap<Stage, RecoveryState>();
  readonly #probes: CoordinatorProbes;
  /**
   * The clock for {@link MissingReplicaWait}. Unlike the age of a stage, it follows real time when
   * checks are delayed on a busy machine. It skips only a freeze of this process, during which this
   * node could not have heard from the missing replica.
   */
  #awakeMs = 0;
  #cancelTimer: CancelTimer | undefined;
  #isStopped = false;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly replica: StagingPorts['replica'],
    private readonly recovery: StageRecovery,
  ) {
    this.#probes = new CoordinatorProbes(context.clock);
    replica.stages.onFirstStage = () => this.#scheduleCheck();
    this.#scheduleCheck();
  }

  /** For the node's status: the error of any stage whose recovery has failed. */
  get recoveryError(): string | undefined {
    const stages = this.replica.stages.list();
    return stages.map((stage) => this.#states.get(stage)?.lastError).find(Boolean);
  }

  /**
   * Called by a round on this decision that needs a missing replica. Returns whether the stage's
   * recovery has waited long enough, so that the round may decide without that replica.
   */
  givesUpOnMissing(decision: HashedKey): boolean {
    const stage = this.replica.stages.find(decision);
    const state = stage && this.#states.get(stage);
    return state?.replicaWait.onReplicaNeeded(this.#awakeMs) ?? false;
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
    for (const stage of this.replica.stages.list()) refuseWaiters(stage, 'the node is stopping');
  }

  /** The timer runs only while the replica has stages. */
  #scheduleCheck(): void {
    if (this.#isStopped || this.replica.stages.size === 0) return;
    if (this.#cancelTimer !== undefined) return;
    const { clock, timers } = this.context;
    const scheduledAtMs = clock.monotonicMs();
    this.#cancelTimer = timers.after(CHECK_INTERVAL_MS, () => {
      this.#cancelTimer = undefined;
      this.#awakeMs += Math.min(clock.monotonicMs() - scheduledAtMs, MAX_AWAKE_GAP_MS);
      this.#probes.addWaitingTime(CHECK_INTERVAL_MS);
      for (const stage of this.replica.stages.list()) this.#check(stage);
      this.#scheduleCheck();
    });
  }

  #check(stage: Stage): void {
    const ageMs = (stage.ageMs += CHECK_INTERVAL_MS);
    if (ageMs < MIN_RECOVERY_AGE_MS) return;
    const state = this.#states.get(stage);
    if (state !== undefined && ageMs < state.retryAtAgeMs) return;
    const route = routeOf(this.context.routes(), stage.keyHash);
    const maxCommitMs = this.#estimateMaxCommitMs(route);
    // A recovery may take twice as long as a slow commit, and at least twice `LONG_SILENCE_MS`, the
    // time after which a single call may be lost.
    const timeoutMs = 2 * Math.max(LONG_SILENCE_MS, maxCommitMs);
    if (state?.runningSinceAgeMs === undefined) {
      if (this.#needsRecovery(stage, route, maxCommitMs))
        void this.#recover(stage, route, timeoutMs);
    } else if (ageMs - state.runningSinceAgeMs > timeoutMs) {
      // The recovery has outlasted its timeout, probably because the local disk hangs. Refuse the
      // waiting calls now, and again after each further timeout.
      refuseWaiters(stage, 'its release is overdue');
      state.runningSinceAgeMs = ageMs;
    }
  }

  /**
   * How long a healthy coordinator may take to release a stage. A silence threshold is four typical
   * response times, so two thresholds allow for eight round trips or disk syncs. The minimum is the
   * time that a write waits for a conflicting transaction.
   */
  #estimateMaxCommitMs({ peers }: Route): number {
    let slowestMs = this.replica.diskTimes.silenceThresholdMs();
    for (const { reads, writes } of peers)
      slowestMs = Math.max(slowestMs, reads.silenceThresholdMs(), writes.silenceThresholdMs());
    return Math.max(INTENT_WAIT_MS, 2 * slowestMs);
  }

  #needsRecovery(stage: Stage, route: Route, maxCommitMs: number): boolean {
    const isTooOld = stage.ageMs >= maxCommitMs;
    // A `tentative` vote means that this node coordinates the stage, and is still collecting votes.
    // A recovery would withdraw this node's own vote. That is worthwhile only if a write waits for
    // one of the keys, and no large message in transit explains the delay.
    if (stage.vote === 'tentative')
      return (
        isTooOld &&
        stage.writes.some((write) => this.replica.stages.hasWaitingWriter(write)) &&
        !route.peers.some(({ peer }) => peer.isTransferring)
      );
    if (isTooOld) return true;
    // A younger stage is recovered only if waiting for its release is pointless: the release has
    // failed or been missed, this node has withdrawn its own vote, or the coordinator is gone.
    if (stage.isBeingRemoved) return false;
    if (stage.expectsNoRelease || stage.vote === 'withdrawn') return true;
    return stage.isUndecided && this.#probes.isCoordinatorUnavailableOrSilent(stage, route);
  }

  async #recover(stage: Stage, route: Route, timeoutMs: number): Promise<void> {
    const state =
      this.#states.get(stage) ?? new RecoveryState(new MissingReplicaWait(this.context, stage));
    this.#states.set(stage, state);
    state.runningSinceAgeMs = stage.ageMs;
    state.replicaWait.onRecoveryStarted();
    try {
      const result = await this.recovery.recover(stage, route, timeoutMs);
      if (result !== 'no majority') return;
      // No round was started, so the next check can try again without a pause.
      state.lastError = 'too few of its replicas are available';
    } catch (error) {
      state.retryAtAgeMs = stage.ageMs + RETRY_PAUSE_MS;
      state.lastError = asKvError(error).message;
    } finally {
      state.runningSinceAgeMs = undefined;
    }
    refuseWaiters(stage, state.lastError);
    state.replicaWait.onRecoveryFailed();
  }
}

function refuseWaiters(stage: Stage, reason: string): void {
  stage.wake(
    refused('UNAVAILABLE', `the key is waiting for a transaction to commit or abort: ${reason}`),
  );
}
