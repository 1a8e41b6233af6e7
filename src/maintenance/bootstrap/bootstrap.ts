// Decides when this node's replica may serve, at startup and after a data loss. A replica that has
// forgotten acknowledged writes must not join a quorum, so the node takes one of four paths:
//
// - Its folder has data: it waits for members to confirm that the folder is not an old copy
//   (`#awaitPeers`).
// - Its folder is empty: it finds out whether it is new or has lost its data (`#join`). It creates
//   no cluster by itself (cluster-init.ts).
// - It has lost data (state 'refilling'): it copies the data back (`#rebuild`).
// - It is empty or has lost data, and the membership has changed: it finds the newest member list
//   (`#rejoin`).
//
// Members report the incarnation that they remember for this node in the introduction. A *replica
// group* is a set of this node's partitions that all have the same other replicas. A *witness* is a
// member that can tell whether this node has had data before.
//
// `servingState.explain(text)` sets the reason that operators see for why the node is not serving,
// and `servingState.cause` says what happened to the folder. `servingState.isNew` means that the
// folder was empty. The state is 'waiting' until the node either serves or finds that it has lost
// data.

import { KvError } from '../../core/errors.js';
import {
  buildOtherCellGroups,
  recordersNeeded,
  canRebuildFrom,
  witnessesNeeded,
  type ReplicaGroup,
} from '../../core/cluster/replica-groups.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { IntroductionResponse, ReplicaState } from '../../io/messages/peer-rpcs.js';
import { REPLACED_NODE_ADVICE } from '../../io/observations.js';
import { RESTART_WAIT_MS } from '../../core/maintenance-timing.js';
import { blockingCount } from '../../core/members/member-list.js';
import { isNameClash } from '../../replica/membership/introduced-peer.js';
import { untilAborted, Task, Loop, type BlockedReason } from '../loop.js';
import type { OmitDeps } from '../maintenance-deps.js';
import type { TrustTokens } from '../node-ports.js';
import type { ClusterInit } from './cluster-init.js';
import { describeCopyAhead, describeBlockedRebuild } from './rebuild-messages.js';
import type { Rebuild } from './rebuild.js';

const TIMEOUT_MS = 5_000;
/** The longest wait between checks, in case a wake-up was missed. */
const POLL_MS = 1_000;
/** The pause after a failed attempt. */
const RETRY_PAUSE_MS = 200;

/** Another member, as seen by the bootstrap. */
interface BootstrapPeer extends Peer {
  /**
   * Whether the peer accepts introductions, in any state. `connected` means that it also serves.
   */
  readonly reachable: boolean;
}

/**
 * A refusal by member `nodeId`, which knows another process under this node's name. `incarnation`
 * is the one that this node had when it was refused.
 */
interface NameClash extends ReplicaFailure {
  readonly nodeId: string;
  readonly incarnation: Uint8Array;
}

export interface BootstrapOptions extends OmitDeps<'peerOf' | 'busy'> {
  /** The node's partitions, grouped by the other replicas that they have. */
  readonly replicaGroups: () => readonly ReplicaGroup[];
  readonly peerOf: (nodeId: string) => BootstrapPeer | undefined;
  readonly init: Pick<ClusterInit, 'mayJoin' | 'explain'>;
  readonly trustTokens: TrustTokens;
  /** Starts a rebuild, which copies this node's data back from other members (the sources). */
  readonly newRebuild: (signal: AbortSignal) => Pick<Rebuild, 'prefetch' | 'copyFrom' | 'finish'>;
  /**
   * If the node has started at a new address and no member has accepted it there, returns why it
   * must not serve yet: it may be running on a copy of another node's folder.
   */
  readonly whyCutOff: () => string | undefined;
  /**
   * Makes one attempt to find the newest member list, and returns why it must wait, if so. It
   * replaces the rebuild once the membership has changed.
   */
  readonly rejoin: (signal: AbortSignal) => Promise<BlockedReason | undefined>;
}

/**
 * Runs the startup and recovery state machine. core/cluster/replica-groups.ts explains how many
 * members must respond first, and why that is enough.
 */
export class Bootstrap extends Task<BootstrapOptions> {
  /** Whether a member has reported that the initial member list may be outdated. */
  #changeReported = false;
  /** The state that each member last reported. */
  readonly #memberStates = new Map<string, ReplicaState>();
  /** The cluster identity that each member last reported, or '' if it has none yet. */
  readonly #clusterIdentities = new Map<string, string>();
  /** Members that refused this node because another one uses its name, each with its refusal. */
  readonly #nameClashes = new Map<string, NameClash>();
  /** What the node was last logged as waiting for, to avoid repeating the message. */
  #lastLoggedWait = '';
  readonly #saver = new MemberStateSaver(this.options);

  override start(): void {
    this.#saver.start();
    super.start();
  }

  override async stop(): Promise<void> {
    await Promise.all([super.stop(), this.#saver.stop()]);
  }

  protected onFailure(err: unknown): void {
    this.options.log.error({ event: 'replica.stuck', err }, 'the replica cannot start serving');
  }

  /** Called when a member has responded to this node's introduction. */
  onIntroductionResponse(nodeId: string, response: IntroductionResponse): void {
    this.#memberStates.set(nodeId, response.state);
    this.#clusterIdentities.set(nodeId, response.clusterIdentity ?? '');
    this.#nameClashes.delete(nodeId);
    // A member sends a list version only if it knows of a membership change.
    this.#changeReported ||= response.listVersion !== undefined;
    // Switches to state 'refilling' if the member remembers commits that this folder lacks.
    this.options.replica.servingState.detectDataLoss(nodeId, response.remembers);
    this.wake.raise();
  }

  /** Called when a member has refused this node, possibly because another process uses its name. */
  onRefused(nodeId: string, refusal: ReplicaFailure): void {
    const { incarnation } = this.options.replica;
    if (isNameClash(refusal)) this.#nameClashes.set(nodeId, { ...refusal, nodeId, incarnation });
    this.wake.raise();
  }

  /** Whether a member says that another process has this node's name. */
  get isRefused(): boolean {
    return this.#nameClash !== undefined;
  }

  /** Whether the node has its data, and waits only to hear from other members. */
  get awaitsPeers(): boolean {
    const { state, isNew } = this.options.replica.servingState;
    return state === 'waiting' && !isNew && !this.isRefused;
  }

  /**
   * Starts serving without waiting for the other members. Only an operator's rescue (a forced
   * membership change) does this.
   */
  stopWaiting(): Promise<void> {
    return this.#serve();
  }

  /**
   * The refusal that currently applies, if any. A STALE refusal means that the folder is outdated.
   * It lapses once the node has a new incarnation, because the node is then rebuilt anyway.
   */
  get #nameClash(): NameClash | undefined {
    const { replica } = this.options;
    return [...this.#nameClashes.values()].find(
      ({ code, incarnation }) => code !== 'STALE' || incarnation === replica.incarnation,
    );
  }

  protected async run(): Promise<void> {
    const { replica, whyCutOff, log } = this.options;
    const { servingState } = replica;
    const why = servingState.isNew ? undefined : whyCutOff();
    if (why !== undefined) log.warn({ event: 'members.seeking' }, `this node is cut off: ${why}`);
    while (!this.signal.aborted) {
      if (servingState.state === 'serving') {
        if (await this.#waitIfNameClash()) continue;
        this.#tryLearnClusterIdentity();
        await this.wake.wait(POLL_MS);
      } else if (servingState.state === 'waiting' && !servingState.isNew) await this.#awaitPeers();
      else if (this.#membershipMayHaveChanged) await this.#rejoin();
      else if (servingState.isNew) await this.#join();
      else await this.#rebuild();
    }
  }

  /**
   * The groups of witnesses: this node's replica groups, and one group for each other cell. The
   * other cells are included because the members of one cell could all have lost their data, and
   * would then confirm each other.
   */
  get #witnessGroups(): ReplicaGroup[] {
    const { replica, replicaGroups, placement } = this.options;
    return [...replicaGroups(), ...buildOtherCellGroups(placement(), replica.nodeId)];
  }

  get #membershipMayHaveChanged(): boolean {
    return this.#changeReported || this.options.replica.memberList.mayHaveChanged;
  }

  /**
   * Makes one attempt to find the newest member list, for a node without data. Its partitions are
   * filled afterwards.
   */
  async #rejoin(): Promise<void> {
    const { servingState } = this.options.replica;
    const { incarnation } = servingState;
    if (await this.#waitIfBlocked()) return;
    const blockedReason = await this.options.rejoin(this.signal);
    // A different incarnation means that the node lost data again during the attempt.
    if (servingState.incarnation !== incarnation) return;
    if (blockedReason === undefined) return this.#serve();
    // Confirming the list takes enough other voters to overlap every majority (`blockingCount`: 2
    // of 3, or 3 of 5). If too few voters have kept their data, only an operator can help.
    const { nodeId, memberList } = this.options.replica;
    const { voters } = memberList.layout;
    const lostData = voters.filter((id) => this.#memberStates.get(id) === 'refilling');
    // The 1 is this node.
    const otherVotersWithData = voters.length - 1 - lostData.length;
    const needsOperator =
      servingState.state === 'refilling' &&
      voters.includes(nodeId) &&
      lostData.length > 0 &&
      otherVotersWithData < blockingCount(voters.length);
    servingState.explain(
      needsOperator
        ? `${servingState.cause}; ${this.#describeBlockedRebuild(lostData)}`
        : blockedReason.blocked,
    );
    await this.wake.wait(RETRY_PAUSE_MS);
  }

  /** If another process uses this node's name, suspends serving, waits briefly and returns true. */
  async #waitIfNameClash(): Promise<boolean> {
    const clash = this.#nameClash;
    if (clash === undefined) return false;
    const { nodeId, code, message } = clash;
    const advice =
      code === 'STALE'
        ? REPLACED_NODE_ADVICE
        : 'Two nodes use this name. Stop the wrong one; if it is the other one, restart this one afterwards';
    this.options.replica.servingState.suspend(`${nodeId} refuses it: ${message}. ${advice}`);
    await this.wake.wait(POLL_MS);
    return true;
  }

  /**
   * If there is a name clash or the cluster identity is still undetermined, waits briefly and
   * returns true.
   */
  async #waitIfBlocked(): Promise<boolean> {
    if (await this.#waitIfNameClash()) return true;
    if (this.#tryLearnClusterIdentity()) return false;
    await this.wake.wait(POLL_MS);
    return true;
  }

  /**
   * Adopts the cluster identity that the members report. Enough of them must agree, so that one
   * wrong address in the member list cannot decide it. Returns false if they disagree or too few
   * have responded. Returns true otherwise, including when no member has an identity yet.
   */
  #tryLearnClusterIdentity(): boolean {
    const { replica } = this.options;
    const { clusterIdentity, servingState } = replica;
    const reported = [...this.#clusterIdentities].filter(([, identity]) => identity !== '');
    const [first] = reported;
    if (clusterIdentity.id !== '' || first === undefined) return true;
    const [firstNodeId, firstIdentity] = first;
    const [dissenterId] = reported.find(([, identity]) => identity !== firstIdentity) ?? [];
    if (dissenterId !== undefined) {
      servingState.explain(
        `${firstNodeId} and ${dissenterId} belong to different clusters: one of their addresses is wrong in the member list`,
      );
      return false;
    }
    const responded = new Set(this.#clusterIdentities.keys());
    // A node that is already serving needs no witnesses: an operator allowed it to serve, or it
    // shares no data.
    const shortGroups =
      servingState.state === 'serving'
        ? []
        : findGroupsWithTooFew(this.options.replicaGroups(), responded, witnessesNeeded);
    if (shortGroups.length > 0) {
      this.#explainMissing(listMissingMembers(shortGroups, responded));
      return false;
    }
    clusterIdentity.learn(firstIdentity);
    return true;
  }

  /**
   * Decides when a node that has data may serve.
   *
   * Its folder may be a restored old copy. Any member that has talked to the node since the copy
   * was made can detect this, so the node waits for one member of each replica group. It waits only
   * one gossip interval for the rest, since they may be down. If no member of some group responds
   * for `RESTART_WAIT_MS` (30 s), it serves anyway, since they may all be down.
   */
  async #awaitPeers(): Promise<void> {
    const { clock, timing, replica } = this.options;
    const { servingState } = replica;
    if (this.options.whyCutOff() !== undefined) return this.#awaitAcceptance();
    const startedMs = clock.monotonicMs();
    for (;;) {
      if (this.signal.aborted || servingState.state !== 'waiting') return;
      if (await this.#waitIfNameClash()) continue;
      const responded = new Set(this.#memberStates.keys());
      // Members that a rescue has declared lost will never respond.
      const missing = listOthers(this.#witnessGroups).filter(
        (id) => !responded.has(id) && replica.memberList.layout.has(id),
      );
      const everyGroupResponded = this.options
        .replicaGroups()
        .every(({ others }) => others.length === 0 || countContained(others, responded) > 0);
      const limitMs = everyGroupResponded ? timing.gossipMs : RESTART_WAIT_MS;
      const remainingMs = startedMs + limitMs - clock.monotonicMs();
      if (missing.length === 0 || remainingMs <= 0) return this.#serve();
      servingState.explain(
        `it has just started, and is waiting to hear from ${missing.join(', ')}`,
      );
      await this.wake.wait(remainingMs);
    }
  }

  /**
   * Waits for a member to accept this node at its new address. There is no time limit, because the
   * members do not know that address and would never call it.
   */
  async #awaitAcceptance(): Promise<void> {
    const { whyCutOff, replica } = this.options;
    for (let why = whyCutOff(); why !== undefined && !this.signal.aborted; why = whyCutOff()) {
      if (await this.#waitIfNameClash()) continue;
      replica.servingState.explain(why);
      await this.wake.wait(POLL_MS);
    }
  }

  /**
   * Decides whether an empty folder belongs to a new node or to one that lost its data.
   *
   * The node is new if enough other members (`witnessesNeeded` per replica group) do not remember
   * it. It serves once enough of them (`recordersNeeded`) have recorded its incarnation. The two
   * sets always overlap, so a later data loss is detected. With three replicas, they are 2 and 1 of
   * the 2 others.
   */
  async #join(): Promise<void> {
    const { init, replica } = this.options;
    const { servingState } = replica;
    const groups = this.#witnessGroups;
    const otherIds = listOthers(groups);
    const recorded = new Set<string>();
    while (
      !this.signal.aborted &&
      !this.#membershipMayHaveChanged &&
      servingState.state === 'waiting'
    ) {
      if (await this.#waitIfBlocked()) continue;
      if (!init.mayJoin) {
        servingState.explain(init.explain());
        this.#logWait(servingState.reason);
        await this.wake.wait(POLL_MS);
        continue;
      }
      // A member that has lost data itself cannot confirm that this node is new.
      const witnesses = new Set(otherIds.filter((id) => hasKeptData(this.#memberStates.get(id))));
      const shortGroups = findGroupsWithTooFew(groups, witnesses, witnessesNeeded);
      if (shortGroups.length > 0) {
        this.#explainMissing(listMissingMembers(shortGroups, witnesses));
        await this.wake.wait(POLL_MS);
        continue;
      }
      await this.#recordIncarnationAtOthers(otherIds, recorded);
      if (this.#membershipMayHaveChanged) return;
      if (findGroupsWithTooFew(groups, recorded, recordersNeeded).length === 0) {
        await this.#serve();
        continue;
      }
      servingState.explain(
        `it is new, and is waiting for ${listMissingMembers(groups, recorded).join(', ')} to record it on disk`,
      );
      await this.wake.wait(RETRY_PAUSE_MS);
    }
  }

  #logWait(reason: string): void {
    if (reason !== this.#lastLoggedWait)
      this.options.log.info({ event: 'replica.waiting' }, `not serving yet: ${reason}`);
    this.#lastLoggedWait = reason;
  }

  #explainMissing(missing: readonly string[]): void {
    const { replica, trustTokens } = this.options;
    const { servingState } = replica;
    const names = missing.join(', ');
    this.#logWait(`waiting for ${names}`);
    servingState.explain(
      servingState.state === 'refilling'
        ? `${servingState.cause}; ${this.#describeBlockedRebuild(missing)}`
        : `it needs ${names} to determine whether its empty data folder is new or has lost data. ` +
            `Start ${names}, or check their addresses. ` +
            'If this node has had data, first check that its volume is mounted, and restart it. ' +
            `Only if it has never had data and ${names} will never start, restart it once with --trust-folder ${trustTokens.issue()}`,
    );
  }

  /**
   * Explains why the rebuild cannot finish. `source` is a member that can still be copied from in
   * the meantime.
   */
  #describeBlockedRebuild(missing: readonly string[], source?: string): string {
    const lostData = missing.filter((id) => this.#memberStates.get(id) === 'refilling');
    const isLossRecorded = false;
    return source === undefined
      ? describeBlockedRebuild(this.options, missing, lostData, isLossRecorded)
      : describeCopyAhead(source, missing, lostData);
  }

  async #recordIncarnationAtOthers(ids: readonly string[], recorded: Set<string>): Promise<void> {
    const { peerOf } = this.options;
    const targets = ids.filter((id) => !recorded.has(id) && peerOf(id)?.reachable);
    const responses = targets.map(async (id) => {
      if (await this.#recordIncarnationAt(peerOf(id))) recorded.add(id);
    });
    await untilAborted(Promise.all(responses), this.signal);
  }

  /** Asks a member to record this node's incarnation on disk. Returns whether it did. */
  async #recordIncarnationAt(peer: Peer | undefined): Promise<boolean> {
    if (peer === undefined) return false;
    const { clock, replica } = this.options;
    const { incarnation } = replica.servingState;
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const request = { nodeId: replica.nodeId, incarnation };
    return !isReplicaFailure(await peer.callRpc('record-incarnation', request, deadlineMs));
  }

  /**
   * Copies data from one member after another, until every write that this node acknowledged is
   * restored. Each pass of the loop does one of the following:
   *
   * - If enough members have been copied, it finishes the rebuild and serves.
   * - If enough members are connected, the next one records this node's new incarnation, and is
   *   then copied.
   * - Otherwise it prefetches from a connected member, or waits.
   */
  async #rebuild(): Promise<void> {
    const { peerOf, sharedWith, replica, clock, log } = this.options;
    const { servingState } = replica;
    const { incarnation } = servingState;
    const isCurrent = (): boolean =>
      !this.signal.aborted &&
      !this.#membershipMayHaveChanged &&
      servingState.state === 'refilling' &&
      servingState.incarnation === incarnation;
    if (!(await this.#saveIncarnation())) return;
    const rebuild = this.options.newRebuild(this.signal);
    // The members whose data has been copied in a way that counts toward the rebuild.
    const sources = new Set<string>();
    // The members whose records were only prefetched, which does not count.
    const prefetched = new Set<string>();
    const startedAtMs = clock.monotonicMs();
    let lastLogged = '';
    while (isCurrent()) {
      if (await this.#waitIfBlocked()) continue;
      const incompleteGroups = this.options
        .replicaGroups()
        .filter((group) => !canRebuildFrom(group, sources));
      if (incompleteGroups.length === 0) {
        const problem = await rebuild.finish();
        if (problem === undefined) return isCurrent() ? this.#serve() : undefined;
        servingState.explain(`${servingState.cause}; ${problem.blocked}; retrying`);
        await this.wake.wait(RETRY_PAUSE_MS);
        continue;
      }
      // The first source sends nearly all of the data, so the node's own zone comes first.
      const sameZone = incompleteGroups.flatMap(({ zoneOthers }) => zoneOthers).sort();
      const candidates = [
        ...new Set([...sameZone, ...incompleteGroups.flatMap(({ others }) => others)]),
      ];
      const available = candidates.filter((id) => sources.has(id) || peerOf(id)?.connected);
      // No member is asked to record the new incarnation until the rebuild can finish. Recording it
      // marks the previous folder as outdated, yet its volume may just not be mounted.
      const canFinish = incompleteGroups.every((group) =>
        canRebuildFrom(group, new Set(available)),
      );
      // If the rebuild still cannot finish after `POLL_MS`, prefetch records anyway, so that the
      // node has all surviving data in case an operator decides to trust its folder.
      const mayPrefetch = clock.monotonicMs() - startedAtMs >= POLL_MS;
      const next = available.find((id) => !sources.has(id) && (canFinish || !prefetched.has(id)));
      if (next === undefined || !canFinish) {
        const blockedReason = this.#describeBlockedRebuild(
          listMissingMembers(incompleteGroups, new Set(available)),
          next,
        );
        servingState.explain(`${servingState.cause}; ${blockedReason}`);
      }
      const mustWait = !canFinish && !mayPrefetch;
      if (next === undefined || mustWait) {
        await this.wake.wait(POLL_MS);
        continue;
      }
      // A copy counts only if its source has first recorded the new incarnation. A prefetch needs
      // no such step.
      const mayCopy =
        !canFinish || (await untilAborted(this.#recordIncarnationAt(peerOf(next)), this.signal));
      if (!isCurrent()) return;
      if (canFinish && mayCopy)
        servingState.explain(`${servingState.cause}; it is being rebuilt from ${next}`);
      // Unlike a copy, a prefetch does not count toward the rebuild.
      const copyMethod = canFinish ? 'copyFrom' : 'prefetch';
      const problem = mayCopy
        ? await rebuild[copyMethod](peerOf(next) as Peer, sharedWith(next))
        : { blocked: `${next} could not record that this node lost its data` };
      if (!isCurrent()) return;
      if (problem === undefined && !canFinish) prefetched.add(next);
      else if (problem === undefined) {
        sources.add(next);
        log.info({ event: 'replica.rebuilt', source: next }, `rebuilt from ${next}`);
      } else {
        const message = `retrying the rebuild: ${problem.blocked}`;
        if (message !== lastLogged) log.info({ event: 'replica.waiting', source: next }, message);
        lastLogged = message;
        servingState.explain(`${servingState.cause}; ${message}`);
        await this.wake.wait(RETRY_PAUSE_MS);
      }
    }
  }

  async #serve(): Promise<void> {
    try {
      const { incarnation } = this.options.replica;
      await this.options.replica.features.persist();
      // Discard the staged transactions of the partitions whose data this node has lost.
      await this.options.replica.memberList.discardLostStages();
      // A different incarnation means that a data loss was detected in the meantime.
      if (this.options.replica.incarnation !== incarnation) return;
      await this.options.replica.servingState.serve();
    } catch (error) {
      await this.#pauseAfter(error);
    }
  }

  /**
   * Saves the new incarnation on this node's disk, and returns whether that succeeded. This must
   * precede recording it at other members, or a crash could leave this node with an older
   * incarnation than they remember.
   */
  async #saveIncarnation(): Promise<boolean> {
    try {
      await this.options.replica.servingState.persist();
      return true;
    } catch (error) {
      await this.#pauseAfter(error);
      return false;
    }
  }

  /** Pauses before a retry if the error is an expected one, and otherwise rethrows it. */
  async #pauseAfter(error: unknown): Promise<void> {
    if (!(error instanceof KvError)) throw error;
    if (!this.signal.aborted) await this.wake.wait(RETRY_PAUSE_MS);
  }
}

/**
 * Periodically saves what this node has learned about the other members. Each save increments the
 * replica's commit counter, which the others remember. An old copy of the data folder is therefore
 * soon detectable, even without client writes.
 */
class MemberStateSaver extends Loop<BootstrapOptions> {
  protected readonly name = 'saving the state of the other members to disk';

  protected pauseMs(): number {
    return this.options.timing.gossipMs;
  }

  protected async work(): Promise<void> {
    const { peerMemory, introductions, clusterIdentity, features, problem } = this.options.replica;
    // `problem` is set while the disk accepts no writes.
    if (problem !== undefined) return;
    try {
      await clusterIdentity.persist();
      await features.persist();
      // Save the incarnations and commit counters that this node remembers of the other members.
      if (peerMemory.dirty) await introductions.persist();
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
    }
  }
}

function hasKeptData(state: ReplicaState | undefined): boolean {
  return state === 'serving' || state === 'waiting';
}

function countContained(ids: readonly string[], set: ReadonlySet<string>): number {
  return ids.filter((id) => set.has(id)).length;
}

function listOthers(groups: readonly ReplicaGroup[]): string[] {
  return [...new Set(groups.flatMap(({ others }) => others))];
}

/** Returns the groups that have fewer members in `responded` than they need. */
function findGroupsWithTooFew(
  groups: readonly ReplicaGroup[],
  responded: ReadonlySet<string>,
  needed: (group: ReplicaGroup) => number,
): ReplicaGroup[] {
  return groups.filter((group) => countContained(group.others, responded) < needed(group));
}

/** Returns the sorted ids of the groups' members that are not in `present`. */
function listMissingMembers(
  groups: readonly ReplicaGroup[],
  present: ReadonlySet<string>,
): string[] {
  return listOthers(groups)
    .filter((id) => !present.has(id))
    .sort();
}
