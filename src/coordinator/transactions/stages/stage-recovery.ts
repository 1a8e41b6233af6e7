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
 * Decides and removes a stage of the local replica whose release does not come. This is safe at any
 * time. stage-watchdog.ts chooses when.
 */
export class StageRecovery {
  constructor(
    private readonly context: CoordinatorContext,
    private readonly ports: StagingPorts,
    private readonly decisions: DecisionRounds,
    private readonly releases: StageReleases,
  ) {}

  /**
   * Makes one attempt. Resolves to `no majority` if it has sent nothing for that reason. Rejects
   * with a KvError.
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
    const own = replicas.peers.filter(({ local }) => local);
    // A round would make the vote binding, and without a majority the keys would stay locked.
    stage.withdrawVote();
    if (stage.vote === 'withdrawn') return this.#drop(own, stage);
    if (!replica.memberList.serves(partition))
      throw new KvError('UNAVAILABLE', 'the replica no longer serves its keys');
    if (stage.decision !== undefined && (await this.#release(own, stage, stage.decision)))
      return undefined;

    const route = await this.chooseDeciders(partition, replicas);
    const isUp = (peer: PeerState): boolean =>
      peer.peer.connected && peer.unavailableReason(clock.monotonicMs()) === undefined;
    const available = route.peers.filter(isUp);
    if (available.length < route.quorum || !available.some(({ local }) => local))
      return 'no majority';

    // The local replica must be able to store the decision.
    const ballotMustExceed = higherVersion(
      horizonVersion(replica.promises.of(key, keyHash) ?? NO_BYTES),
      horizonVersion(replica.horizons.of(partition).promised),
    );
    const scope = { deadlineMs: clock.monotonicMs() + timeoutMs, traceparent: NO_BYTES };
    const options = { proposed: ABORTED, ballotMustExceed, recoverOn: route };
    const record = await this.decisions.choose(key, options, scope);
    stage.learn(record);
    await this.#release(route.peers, stage, record);
    return undefined;
  }

  /** If a rescue has left less than a majority, all survivors decide together. */
  async chooseDeciders(partition: number, route: Route): Promise<Route> {
    const survivors = await this.ports.findSurvivors(partition);
    const peers = route.peers.filter(({ nodeId }) => survivors?.includes(nodeId) ?? true);
    if (peers.length >= route.quorum || peers.length === 0) return route;
    return new Route(peers, route.placementVersion, peers.length);
  }

  async #drop(own: readonly PeerState[], stage: Stage): Promise<undefined> {
    const response = await new Promise<ApplyResponse>((resolve) =>
      this.releases.drop(own, stage, versionOf(stage.record), (_, answer) => resolve(answer)),
    );
    if (isReplicaFailure(response)) throw new KvError(response.code, response.message);
  }

  /** Returns false if the local replica needs a higher ballot. Rejects if it fails otherwise. */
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
