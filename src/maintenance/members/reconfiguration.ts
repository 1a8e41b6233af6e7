// Drives membership changes on one node. A change goes through three member lists, each chosen by
// Paxos:
//
// 1. Planned (`list.next` is set): Requests use the old replicas, while joining ones copy data
//    ahead.
// 2. Switched (`list.before` is set): Requests use the new replicas, which catch up with the old
//    ones.
// 3. Final: Departing replicas delete their records.
//
// A `Layout` is a member list together with the partition placement that follows from it. List
// version 1 is the initial list, and version 0 is a placeholder that only names the nodes to
// contact. A *rescue* is a forced change that declares some members lost.
//
// A partition's state on this node is 'held' if the node serves it, 'ahead' if the node is copying
// it before the switch, and *unfilled* if the node should serve it but must first copy data. For
// the local replica, `connected` means that it is serving.

import { isFilled, listSources } from '../../core/members/sources.js';
import type { Layout } from '../../core/members/layout.js';
import { describeChange } from '../../core/members/member-change.js';
import { idsOf, advanceChange, type ListVotes } from '../../core/members/member-list.js';
import { isUnfilled } from '../../core/members/partition-states.js';
import type { MemberReport } from '../../io/messages/member-rpcs.js';
import { untilAborted, type BlockedReason, type BackgroundComponent } from '../loop.js';
import { PERSISTENT_DAMAGE_ADVICE } from '../record-repair.js';
import { WakeSignal } from '../wake-signal.js';
import { REUSE_AFTER_RESCUE_ADVICE } from '../../core/rebuild-advice.js';
import { PartitionTransfer } from './partition-transfer.js';
import { findPendingNodes } from './change-progress.js';
import { FinalSync } from './final-sync.js';
import { Forwarding } from './forwarding.js';
import { SoleReplicaCheck, TREES_NOT_READY } from './sole-replica-check.js';
import { ListBallots } from './list-ballots.js';
import { ListExchange, ASSUME_PEER_BEHIND } from './list-exchange.js';
import { messageOrRethrow, type MemberPorts } from './member-ports.js';

/**
 * The range of the pause while work is pending. It is short just after the list changes, because
 * requests may be waiting for this node, and then grows.
 */
const MIN_PAUSE_MS = 10;
const MAX_PAUSE_MS = 250;
/** The pause while a loop has no pending work. */
const POLL_MS = 1_000;
/** The pause of a loop that has nothing to do until it is woken. */
const IDLE_MS = 3_600_000;
/**
 * Before the switch, a joining replica copies its partitions in repeated passes. It counts as
 * caught up once a pass is shorter than this. At the switch, requests may wait about as long as the
 * last pass took.
 */
const SHORT_PASS_MS = 500;
/**
 * A pass that takes more than this fraction of the previous pass's time also counts as caught up.
 */
const SLOW_PROGRESS_RATIO = 0.8;
const DAMAGED: BlockedReason = { blocked: `it has damaged records; ${PERSISTENT_DAMAGE_ADVICE}` };
const WORKING: BlockedReason = { blocked: 'it is copying records' };
const STAGED: BlockedReason = {
  blocked: 'it has staged transactions, which a majority of their replicas must decide',
};
const DISK_FULL: BlockedReason = {
  blocked:
    'its own disk is too full for the partitions that it gains. Enlarge the disk, delete keys, or run `kvctl cluster abort`',
};

/**
 * Runs two loops, which take a change from one list to the next:
 *
 * 1. The node stores a new list, and calls {@link changed}, which restarts both loops.
 * 2. `#runWorkLoopOnce` does this node's part of the phase, such as copying partitions. The list
 *    alone determines that work, so no tasks are stored.
 * 3. {@link report} tells other nodes whether that work is done.
 * 4. In `#runVoteLoopOnce`, one node collects the reports. Once all nodes are ready, it proposes
 *    the next list.
 */
export class Reconfiguration implements BackgroundComponent {
  /** Sends and receives member lists and progress reports. */
  readonly exchange: ListExchange;
  /** Runs the Paxos ballots that choose the next list. */
  readonly ballots: ListBallots;
  /** Copies the partitions that this node gains, and deletes those that it gives up. */
  readonly transfer: PartitionTransfer;
  /** After the switch, catches up with the former replicas. */
  readonly finalSync: FinalSync;
  /** Before the switch, sends new writes to the joining replicas. */
  readonly forwarding: Forwarding;
  readonly #soleReplicaCheck: SoleReplicaCheck;
  readonly #wakeWork: WakeSignal;
  readonly #wakeVote: WakeSignal;
  #layout: Layout;
  /** When the work last restarted, on the monotonic clock. */
  #restartedAtMs: number;
  /** Aborted when the list or the serving state changes, which restarts the work. */
  #workAbort = new AbortController();
  /** Why this node is not ready for the next list, or undefined once it has done its part. */
  #blockedReason: BlockedReason | undefined = WORKING;
  /** The duration of the last pass of copying ahead, or Infinity before the first. */
  #lastPassMs = Infinity;
  /** This node's latest votes on the next list, and since when they have been unchanged. */
  #lastVotes: { readonly votes: ListVotes; readonly sinceMs: number } | undefined;
  #isStopped = false;
  #running: Promise<unknown> = Promise.resolve();

  constructor(readonly ports: MemberPorts) {
    this.exchange = new ListExchange(ports, () => this.report());
    this.ballots = new ListBallots(ports, this.exchange);
    this.transfer = new PartitionTransfer(ports, this.exchange);
    this.finalSync = new FinalSync(ports, this.exchange);
    this.forwarding = new Forwarding(ports);
    this.#soleReplicaCheck = new SoleReplicaCheck(ports.replica);
    this.#wakeWork = new WakeSignal(ports.timers);
    this.#wakeVote = new WakeSignal(ports.timers);
    this.#layout = ports.replica.memberList.layout;
    this.#restartedAtMs = ports.clock.monotonicMs();
  }

  start(): void {
    this.forwarding.applyLayout(this.#layout);
    if (this.#layout.list.version > 1 && this.whyNotMember() !== undefined) this.#logList();
    this.#running = Promise.all([
      this.#repeat(this.#wakeWork, (layout, signal) => this.#runWorkLoopOnce(layout, signal)),
      this.#repeat(this.#wakeVote, (layout, signal) =>
        untilAborted(this.#runVoteLoopOnce(layout), signal),
      ),
    ]);
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    this.restart();
    await this.#running;
  }

  /** Call this when the list, the partition states or the votes have changed. */
  changed(): void {
    const { layout } = this.ports.replica.memberList;
    if (layout === this.#layout) {
      // During a change, the vote loop polls often anyway.
      if (!layout.isChanging) this.#wakeVote.raise();
      return;
    }
    this.#layout = layout;
    this.forwarding.applyLayout(layout);
    this.#logList();
    this.restart();
    // Send the list to all nodes at once. Asking first whether they have it would cost a round
    // trip.
    void this.exchange.collectReports(layout, idsOf(layout.nodes), ASSUME_PEER_BEHIND);
  }

  #logList(): void {
    const { list } = this.#layout;
    const { version, members, next, before } = list;
    const step = next ? ' (planned)' : before ? ' (switched)' : '';
    const description = this.whyNotMember() ?? (describeChange(list) || idsOf(members).join(', '));
    this.ports.log[this.ports.replica.memberList.isLost ? 'warn' : 'info'](
      { event: 'members.changed', listVersion: version },
      `member list ${version}${step}: ${description}`,
    );
  }

  /** Aborts this node's current work, and starts it again. */
  restart(): void {
    this.#workAbort.abort();
    this.#workAbort = new AbortController();
    this.#blockedReason = WORKING;
    this.#lastPassMs = Infinity;
    this.#restartedAtMs = this.ports.clock.monotonicMs();
    this.#wakeWork.raise();
    this.#wakeVote.raise();
  }

  /**
   * Called when a node reports its list version. Synchronizes with that node if the versions
   * differ, or if this node is not a member.
   */
  onListVersion(nodeId: string, version: number): void {
    const { replica, peerOf } = this.ports;
    const isSame = version === this.#layout.list.version && this.#layout.has(replica.nodeId);
    const peer = isSame ? undefined : peerOf(nodeId);
    if (peer !== undefined) void this.exchange.sync(peer.raw, version);
  }

  /** Returns a human-readable reason why this node is not a member, or undefined if it is one. */
  whyNotMember(): string | undefined {
    const { nodeId, connected, memberList } = this.ports.replica;
    if (this.#layout.has(nodeId)) return undefined;
    if (memberList.isLost)
      return `a rescue declared ${nodeId} lost, so it serves no requests. Stop it. ${REUSE_AFTER_RESCUE_ADVICE}. Then run \`kvctl cluster add ${nodeId}\``;
    return connected
      ? `removed from the cluster by member list ${this.#layout.list.version} or earlier. Stop it; its data folder can be deleted`
      : `it is not a member. If it is new, run \`kvctl cluster add ${nodeId}\`; if it was removed, stop it`;
  }

  /**
   * Makes one attempt to rejoin the cluster, for a node without data. Returns why it must wait, if
   * so.
   */
  async rejoin(signal: AbortSignal): Promise<BlockedReason | undefined> {
    const { replica } = this.ports;
    const notMemberReason = this.whyNotMember();
    if (notMemberReason !== undefined) return { blocked: notMemberReason };
    if (this.#layout.list.version === 0 || replica.clusterIdentity.id === '')
      return { blocked: 'it is waiting for the member list' };
    try {
      const blockedReason = await untilAborted(this.ballots.findNewest(), signal);
      if (blockedReason !== undefined) return blockedReason;
      await replica.clusterIdentity.persist();
      // Rebuild the index from the records: a damaged log may have lost an index entry but not its
      // record.
      await replica.sweeper.rebuild(signal);
      return undefined;
    } catch (error) {
      return { blocked: messageOrRethrow(error) };
    }
  }

  /**
   * Whether a damaged record in a moving partition may be repaired from the responses of
   * `responders`. They must be enough replicas to fill the whole partition from.
   */
  async mayRepair(
    layout: Layout,
    partition: number,
    responders: ReadonlySet<string>,
  ): Promise<boolean> {
    const { nodeId } = this.ports.replica;
    const reports = await this.exchange.collectReports(
      layout,
      listSources(layout, partition, nodeId),
    );
    const stateOf = (id: string) => reports.get(id)?.partitionStates[partition];
    return isFilled({
      layout,
      partition,
      nodeId,
      hasCopiedFrom: (id) => responders.has(id),
      stateOf,
    });
  }

  /** During a rescue, lists the replicas of a partition that are not lost and have their data. */
  async findSurvivors(partition: number): Promise<readonly string[] | undefined> {
    const layout = this.#layout;
    if (layout.list.lost.length === 0) return undefined;
    const ids = idsOf(layout.replicasOf(partition)).filter((id) => layout.mustWaitFor(id));
    const reports = await this.exchange.collectReports(layout, ids);
    return ids.filter((id) => !isUnfilled(reports.get(id)?.partitionStates[partition]));
  }

  /** Returns this node's progress report. */
  report(): MemberReport {
    const { replica, isQuarantined, busy, certifiedMember } = this.ports;
    const { memberList, trees } = replica;
    // Count the records of the partitions that this node serves, and of those that it is still
    // copying, before or after the switch.
    let servedRecords = 0;
    let copied = 0;
    memberList.states.forEach((state, partition) => {
      const records = Math.max(trees.counts(partition).records, 0);
      if (state === 'held') servedRecords += records;
      else if (state === 'ahead' || isUnfilled(state)) copied += records;
    });
    return {
      partitionStates: replica.connected ? memberList.states : [],
      waitReason: (this.#notReadyReason() ?? this.#blockedReason)?.blocked ?? '',
      isQuarantined: isQuarantined(),
      isBusy: busy(),
      ...(memberList.isLost && { isLost: true }),
      zone: certifiedMember?.zone,
      held: servedRecords,
      copied,
    };
  }

  /**
   * Returns any health problem that blocks the change. After the switch, requests may wait for this
   * node, so it must be healthy beforehand.
   */
  #notReadyReason(): BlockedReason | undefined {
    const { replica, isQuarantined } = this.ports;
    if (!replica.connected) return { blocked: replica.servingState.reason };
    // A blocked change may be waiting for damaged records to be repaired, so report those first.
    const isBlocked = this.#layout.isChanging && this.#blockedReason !== undefined;
    if (isBlocked && replica.corruptKeys.length > 0) return DAMAGED;
    // The remaining checks apply only before the switch.
    if (this.#layout.list.next === undefined) return undefined;
    if (isBlocked && replica.isFull && replica.memberList.states.includes('ahead'))
      return DISK_FULL;
    if (replica.corruptKeys.length > 0) return DAMAGED;
    if (replica.stages.size > 0) return STAGED;
    if (isQuarantined() && replica.memberList.states.includes('ahead'))
      return { blocked: 'its clock is wrong' };
    if (replica.problem !== undefined) return { blocked: replica.problem };
    return replica.trees.ready ? undefined : TREES_NOT_READY;
  }

  /** Runs `step` repeatedly until stopped. `step` returns the pause before its next run. */
  async #repeat(
    wake: WakeSignal,
    step: (layout: Layout, signal: AbortSignal) => Promise<number>,
  ): Promise<void> {
    let lastError = '';
    while (!this.#isStopped) {
      const { signal } = this.#workAbort;
      let pauseMs = MAX_PAUSE_MS;
      try {
        // A cluster that still has its initial member list has nothing to do.
        pauseMs = this.ports.replica.memberList.mayHaveChanged
          ? await step(this.#layout, signal)
          : IDLE_MS;
      } catch (error) {
        if (!signal.aborted && lastError !== String(error)) {
          this.ports.log.warn(
            { event: 'task.failed', err: error },
            'a step of the membership change failed and will be retried',
          );
        }
        lastError = String(error);
      }
      await wake.wait(pauseMs);
    }
  }

  /** A jittered pause that grows with the time since the work last restarted. */
  get #pauseMs(): number {
    const { clock, random } = this.ports;
    const ageMs = clock.monotonicMs() - this.#restartedAtMs;
    // The pause grows by 1 ms for every 8 ms of age, and so reaches its maximum after about 2 s.
    const baseMs = Math.min(MIN_PAUSE_MS + ageMs / 8, MAX_PAUSE_MS);
    return baseMs * (0.5 + random.fraction());
  }

  /** One run of the work loop. Returns the pause before the next. */
  async #runWorkLoopOnce(layout: Layout, signal: AbortSignal): Promise<number> {
    const { replica } = this.ports;
    if (!replica.connected || layout.list.version === 0 || replica.memberList.isLost)
      return IDLE_MS;
    if (!replica.trees.ready) return this.#pauseMs;
    // First copy the partitions that this node should be serving already. Only if none is blocked,
    // do the work for the next list.
    const blockedReason =
      (await this.transfer.fill(layout, signal)) ?? (await this.#prepareNext(layout, signal));
    signal.throwIfAborted();
    this.#blockedReason = blockedReason;
    return blockedReason === undefined ? POLL_MS : this.#pauseMs;
  }

  /** Does the work that must precede the next list. Returns undefined once it is done. */
  async #prepareNext(layout: Layout, signal: AbortSignal): Promise<BlockedReason | undefined> {
    const { clock, replica } = this.ports;
    signal.throwIfAborted();
    const isSwitched = layout.list.before !== undefined;
    if (isSwitched) return this.finalSync.run(layout, signal);
    await this.transfer.purge(signal);
    if (!replica.trees.ready) return WORKING;
    // If this node will be a partition's only replica, it first verifies its records on disk.
    const soleReplicaProblem = await this.#soleReplicaCheck.check(layout, signal);
    if (soleReplicaProblem !== undefined) return soleReplicaProblem;
    const startedAtMs = clock.monotonicMs();
    const isFirstPass = this.#lastPassMs === Infinity;
    const blockedReason = await this.transfer.copyAhead(layout, signal, isFirstPass);
    if (blockedReason !== undefined) return blockedReason;
    // A pass for an earlier list must not count as the first one for the current list.
    signal.throwIfAborted();
    const passMs = clock.monotonicMs() - startedAtMs;
    // Under heavy writes or high latency, passes never get short, so also stop once a pass is less
    // than 20% faster than the previous one.
    const isCaughtUp = passMs < SHORT_PASS_MS || passMs > SLOW_PROGRESS_RATIO * this.#lastPassMs;
    this.#lastPassMs = passMs;
    return isCaughtUp ? undefined : WORKING;
  }

  /** One run of the vote loop. Returns the pause before the next. */
  async #runVoteLoopOnce(layout: Layout): Promise<number> {
    const { replica, peerOf } = this.ports;
    const { nodeId } = replica;
    // Finish an abandoned ballot. Without a list to propose, `propose` uses the accepted one.
    if (this.#hasAbandonedProposal()) await this.ballots.propose(layout);
    // Collecting reports also fetches any newer list, which may have added this node.
    if (!layout.has(nodeId)) await this.exchange.collectReports(layout);
    if (!layout.has(nodeId) || !layout.isChanging) return POLL_MS;
    // The proposer is the connected voter with the lowest id that was not declared dead.
    const proposer = layout.voters.find(
      (id) => layout.mustWaitFor(id) && (id === nodeId ? replica : peerOf(id))?.connected === true,
    );
    if (proposer !== undefined && proposer !== nodeId) {
      // Nobody sends the final list to a node that it no longer names, so a departing node must
      // poll.
      if (!layout.voters.includes(nodeId)) await this.exchange.collectReports(layout, [proposer]);
      return this.#pauseMs;
    }
    // This node is the proposer, or it stands in because no voter is connected.
    const reports = await this.exchange.collectReports(layout);
    const areAllReady = findPendingNodes(layout, reports).length === 0;
    if (areAllReady) await this.ballots.propose(layout, advanceChange(layout.list));
    return this.#pauseMs;
  }

  /**
   * Notes when this node's votes last changed. Returns true if the node has accepted a list, and no
   * vote has changed for `POLL_MS`. The proposer of that list has then probably died.
   */
  #hasAbandonedProposal(): boolean {
    const { votes } = this.ports.replica.memberList;
    const nowMs = this.ports.clock.monotonicMs();
    if (this.#lastVotes?.votes !== votes) this.#lastVotes = { votes, sinceMs: nowMs };
    return votes.proposal !== undefined && nowMs - this.#lastVotes.sinceMs >= POLL_MS;
  }
}
