import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { isReplicaFailure, readFromPeer } from '../../../io/messages/peer.js';
import type { Clock } from '../../../io/ports/clock.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { PeerState } from '../../peers/peer-state.js';
import type { Route } from '../../peers/routes.js';

/**
 * Finds out whether the coordinator of a stage still responds. If it does not, the watchdog
 * (stage-watchdog.ts) settles the transaction early, instead of waiting for the coordinator.
 *
 * A node counts as silent only if it has pending calls, and a replica may have no other reason to
 * call the coordinator. So this class sends it a small read, the *probe*.
 */
export class CoordinatorProbes {
  /** How long each unanswered probe has waited. A coordinator has at most one probe in flight. */
  readonly #waitedMs = new Map<PeerState, number>();

  constructor(private readonly clock: Clock) {}

  /**
   * Adds to the waiting time of all probes. The watchdog calls this with a fixed interval at each
   * of its checks, so that a pause of this process does not count as waiting.
   */
  addWaitingTime(elapsedMs: number): void {
    for (const [peer, waitedMs] of this.#waitedMs) this.#waitedMs.set(peer, waitedMs + elapsedMs);
  }

  /**
   * Whether another node coordinates the stage, and is unavailable or silent. Sends that node a
   * probe if none is in flight, so only a later call can find it silent.
   */
  isCoordinatorUnavailableOrSilent(stage: Stage, { peers, placementVersion }: Route): boolean {
    const coordinator = peers.find(({ nodeId }) => nodeId === stage.coordinatorId);
    if (coordinator?.local === true) return false;
    const nowMs = this.clock.monotonicMs();
    if (coordinator === undefined || coordinator.unavailableReason(nowMs)) return true;
    const waitedMs = this.#waitedMs.get(coordinator);
    // A large message in transit (`isTransferring`) explains a late response.
    if (waitedMs !== undefined)
      return waitedMs >= coordinator.reads.silenceThresholdMs() && !coordinator.peer.isTransferring;
    this.#sendProbe(coordinator, stage, placementVersion, nowMs);
    return false;
  }

  #sendProbe(
    coordinator: PeerState,
    { key, keyHash }: Stage,
    placementVersion: number,
    nowMs: number,
  ): void {
    const { reads, peer } = coordinator;
    this.#waitedMs.set(coordinator, 0);
    const probe = { key, keyHash, placementVersion, deadlineMs: nowMs + LONG_SILENCE_MS };
    // The probe counts as a pending read. The Paxos round that settles the transaction then knows
    // that the coordinator is silent, and does not wait for it a second time.
    reads.recordSent(nowMs);
    void readFromPeer(peer, 'header', probe).then((response) => {
      this.#waitedMs.delete(coordinator);
      if (isReplicaFailure(response)) reads.recordEnd();
      else reads.recordResponse(nowMs, this.clock.monotonicMs());
    });
  }
}
