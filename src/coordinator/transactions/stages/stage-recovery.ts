import { NO_BYTES } from '../../../core/bytes.js';
import { partitionOf } from '../../../core/cluster/placement.js';
import { KvError } from '../../../core/errors.js';
import { horizonVersion } from '../../../core/records/horizon.js';
import { versionOf } from '../../../core/records/record.js';
import { higherVersion } from '../../../core/records/version.js';
import { ABORTED } from '../../../core/transactions/decision.js';
import { isReplicaFailure, type ApplyResponse } from '../../../io/messages/peer.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext, StagingPorts } from '../../context.js';
import type { PeerState } from '../../peers/peer-state.js';
import { Route } from '../../peers/routes.js';
import type { DecisionRounds } from '../decision-rounds.js';
import type { StageReleases } from './stage-releases.js';

/**
 * Recovers a stage of the local replica whose release has not arrived. It runs a Paxos round on the
 * transaction's decision, and then releases the stage on all replicas. The round proposes to abort,
 * but keeps an existing decision, and commits if a majority has the stage.
 *
 * A recovery is safe at any time, even while the coordinator is alive. The coordinator commits only
 * through Paxos, or after a unanimous vote, and then every round finds the stage or the decision,
 * and commits too. stage-watchdog.ts decides when to start a recovery.
 */
export class StageRecovery {
  constructor(
    private readonly context: CoordinatorContext,
    private readonly ports: StagingPorts,
    private readonly decisions: DecisionRounds,
    private readonly releases: StageReleases,
  ) {}

  /**
   * Tries once to recover the stage, which normally removes it, and resolves to undefined. If too
   * few replicas are available, it starts no round and resolves to `no majority`. Rejects with a
   * KvError.
   */
  async recover(
    stage: Stage,
    replicas: Route,
    timeoutMs: number,
  ): Promise<'no majority' | undefined> {
    const { clock } = this.context;
    const { replica } = this.ports;
    const { key, keyHash } = stage;
    const partition = partitionOf(keyHash);
    const localOnly = replicas.peers.filter(({ local }) => local);
    // A replica votes for a transaction by storing its stage. If this node is the transaction's
    // coordinator, and its vote has not yet been counted in a majority or reported to another node,
    // it can take the vote back and delete the stage alone. Try that first, because a round needs a
    // majority, and the keys would stay locked until one is available. In all other cases,
    // `withdrawVote` does nothing.
    stage.withdrawVote();
    if (stage.vote === 'withdrawn') return this.#drop(localOnly, stage);
    if (!replica.memberList.serves(partition))
      throw new KvError('UNAVAILABLE', 'the replica no longer serves its keys');
    // If the decision is known, a local release is enough, unless the replica has promised a higher
    // ballot than the decision's.
    if (stage.decision !== undefined && (await this.#release(localOnly, stage, stage.decision)))
      return undefined;

    const route = await this.chooseDeciders(partition, replicas);
    const isUp = (peer: PeerState): boolean =>
      peer.peer.connected && peer.unavailableReason(clock.monotonicMs()) === undefined;
    const available = route.peers.filter(isUp);
    if (available.length < route.quorum || !available.some(({ local }) => local))
      return 'no majority';

    // The local replica refuses a decision whose ballot is below its Paxos promise or its horizon.
    // Both are stored in the same encoding, which `horizonVersion` decodes.
    const ballotMustExceed = higherVersion(
      horizonVersion(replica.promises.of(key, keyHash) ?? NO_BYTES),
      horizonVersion(replica.horizons.of(partition).promised),
    );
    const scope = { deadlineMs: clock.monotonicMs() + timeoutMs, traceparent: NO_BYTES };
    const options = { proposed: ABORTED, ballotMustExceed, recoverOn: route };
    const chosenDecision = await this.decisions.choose(key, options, scope);
    stage.learn(chosenDecision);
    // If the local replica has promised a higher ballot meanwhile, it keeps the stage, and the
    // watchdog starts another recovery. So the result is not needed.
    await this.#release(route.peers, stage, chosenDecision);
    return undefined;
  }

  /**
   * Returns the replicas that decide. Normally these are all replicas, with a majority as the
   * quorum. If a rescue has left less than a majority, they are the survivors, all of which must
   * agree.
   */
  async chooseDeciders(partition: number, route: Route): Promise<Route> {
    // Undefined unless a rescue is in progress.
    const survivors = await this.ports.findSurvivors(partition);
    const peers = route.peers.filter(({ nodeId }) => survivors?.includes(nodeId) ?? true);
    if (peers.length >= route.quorum || peers.length === 0) return route;
    return new Route(peers, route.placementVersion, /* quorum */ peers.length);
  }

  /** Deletes the stage on `peers`, which is only the local replica, without storing a decision. */
  async #drop(peers: readonly PeerState[], stage: Stage): Promise<undefined> {
    const response = await new Promise<ApplyResponse>((resolve) =>
      this.releases.drop(peers, stage, versionOf(stage.record), (_, answer) => resolve(answer)),
    );
    if (isReplicaFailure(response)) throw new KvError(response.code, response.message);
  }

  /**
   * Sends the decision to `peers`, and waits only for the local replica. Returns false if that
   * replica has promised a higher ballot. Rejects if it fails for another reason.
   */
  async #release(peers: readonly PeerState[], stage: Stage, record: Uint8Array): Promise<boolean> {
    const response = await new Promise<ApplyResponse>((resolve) =>
      this.releases.send(peers, 'release', stage, record, ({ local }, answer) => {
        if (local) resolve(answer);
      }),
    );
    if (!isReplicaFailure(response)) return true;
    if (response.promised !== undefined) return false;
    throw new KvError(response.code, response.message);
  }
}
