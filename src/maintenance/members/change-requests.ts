// Handles operators' requests to change the membership (the `kvctl cluster` commands), and reports
// their progress. A request goes through these steps:
//
// 1. `request` checks that the nodes which the change declares dead (`absent`) really are down. The
//    change will not wait for them.
// 2. `begin` validates the change, checks that enough members can vote, and contacts any new nodes.
// 3. `begin` proposes the new member list by Paxos, until the current list includes the change.
// 4. `Reconfiguration` moves the data in the background, while kvctl polls `progress`.
//
// A *rescue* is a forced change without a majority. It gives up the `lost` nodes, and can lose
// data. A `Layout` is a member list with its partition placement. It is a new object whenever the
// list changes, so `!==` detects a change.

import { cellOf } from '../../core/cluster/cells.js';
import { featuresForReplication, listMissing } from '../../core/cluster/features.js';
import type { Member } from '../../core/cluster/placement.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { NO_ADDRESS } from '../../core/members/addresses.js';
import { Layout } from '../../core/members/layout.js';
import {
  describeChange,
  findEndangeredPartitions,
  includesChange,
  isCellChange,
  planMemberChange,
  createRefusedChangeError,
  findLostPartitions,
  type MemberChange,
} from '../../core/members/member-change.js';
import {
  idsOf,
  MEMBER_LIST_FEATURE,
  type MemberList,
  type Roster,
} from '../../core/members/member-list.js';
import { isUnfilled } from '../../core/members/partition-states.js';
import { majority } from '../../core/quorums/consistency.js';
import type {
  MemberChangeStarted,
  ChangeProgress,
  MemberChangeReport,
} from '../../io/messages/member-rpcs.js';
import { isReplicaFailure } from '../../io/messages/peer.js';
import { sleep } from '../../io/ports/timers.js';
import { toHex } from '../../core/bytes.js';
import type { Finalizer } from '../finalize.js';
import { REUSE_AFTER_RESCUE_ADVICE } from '../../core/rebuild-advice.js';
import { buildChangeProgress } from './change-progress.js';
import type { Reconfiguration } from './reconfiguration.js';
import { messageOrRethrow } from './member-ports.js';
import { ASSUME_PEER_CURRENT } from './list-exchange.js';

/** The average pause between two proposals, and the interval of polls for a new node's address. */
const PAUSE_MS = 100;
const RESCUE_NONCE_BYTES = 8;
/** A node that has just been started gets this long to announce itself. */
const ANNOUNCE_WAIT_MS = 2_000;
/**
 * A running node responds within this time. A connection alone proves nothing, since a paused
 * process keeps it open.
 */
const LIVENESS_TIMEOUT_MS = 1_000;

export class ChangeRequests {
  constructor(
    private readonly reconfiguration: Reconfiguration,
    private readonly finalizer: Finalizer,
  ) {}

  /**
   * Like {@link begin}, but refuses to declare a running node dead. Such a change would be safe,
   * but would needlessly give up the writes that only that node has.
   */
  async request(
    requested: MemberChange,
    deadlineMs: number,
    dryRun = false,
  ): Promise<MemberChangeStarted> {
    const { ports, exchange } = this.reconfiguration;
    const { nodeId, memberList } = ports.replica;
    // `mustWaitFor` is false for a node that the current list already declares dead.
    const newlyDeclaredDead = requested.absent.filter((id) => memberList.layout.mustWaitFor(id));
    const isRunning = await Promise.all(
      newlyDeclaredDead.map(async (id) => {
        const peer = ports.peerOf(id);
        // Without a connection, only this node itself is known to be running.
        if (peer?.reachable !== true) return id === nodeId;
        // Exchanging list versions serves as a ping. `raw` is the connection without the check that
        // the peer serves.
        const response = await exchange.sync(peer.raw, ASSUME_PEER_CURRENT, LIVENESS_TIMEOUT_MS);
        return !isReplicaFailure(response);
      }),
    );
    const alive = newlyDeclaredDead.find((_, index) => isRunning[index]);
    if (alive === undefined) return this.begin(requested, deadlineMs, dryRun);
    throw createRefusedChangeError(
      `${alive} is not down: it is responding`,
      `Leave out --dead or --absent, or stop ${alive} first.`,
    );
  }

  /**
   * Gets the members to agree on the change, or joins it if it is already in progress. The change
   * then continues in the background. `dryRun` only validates it. Rejects with a KvError.
   */
  async begin(
    requested: MemberChange,
    deadlineMs: number,
    dryRun = false,
  ): Promise<MemberChangeStarted> {
    const { ports, ballots } = this.reconfiguration;
    const { replica, clock, timers, random } = ports;
    const unreachable = await this.#findUnreachableNodes(requested);
    this.#validate(requested);
    // A rescue always needs all survivors, even if it turns out below that no vote is needed.
    if (requested.kind === 'rescue') checkVoters(replica.memberList.layout, requested, unreachable);
    // The nonce distinguishes this rescue from any other, if the change is one.
    const nonce = toHex(random.bytes(RESCUE_NONCE_BYTES));
    // Resolving fills in the addresses and zones of new nodes. A change of cells cannot be planned
    // without the zones, so it is resolved now. Any other change is resolved after the checks
    // below.
    const resolved = isCellChange(requested) ? await this.#resolveNewNodes(requested) : undefined;
    // `planMemberChange` returns the list to propose, or undefined if the current list already has
    // the change. It throws if the change is not allowed.
    const needsVote =
      planMemberChange(replica.memberList.layout, resolved ?? requested, nonce) !== undefined;
    if (needsVote) checkVoters(replica.memberList.layout, requested, unreachable);
    const change = resolved ?? (await this.#resolveNewNodes(requested));
    const lost =
      change.kind === 'rescue' ? [...replica.memberList.layout.list.lost, ...change.lost] : [];
    // A list that was proposed but not yet chosen may take effect first, and former replicas may
    // then delete their copies. So count the loss under that list too.
    const { proposal } = replica.memberList.votes;
    const loss = computeLoss(
      [replica.memberList.layout, ...(proposal ? [new Layout(proposal)] : [])],
      lost,
    );
    // A node votes only while it serves, so a sole survivor must stop waiting for the lost members.
    if (!dryRun && this.#isWaitingSurvivor(change)) await ports.startup.stopWaiting();
    // Propose until the current list includes the change. Whenever the list changes, plan again.
    for (;;) {
      const { layout } = replica.memberList;
      const nextList = planMemberChange(layout, change, nonce);
      const missingFeatures = this.#findMissingFeatures(layout.list, nextList);
      if (missingFeatures.length > 0) {
        await this.finalizer.finalizeFeatures(missingFeatures, change.absent, deadlineMs, dryRun);
        if (replica.memberList.layout !== layout) continue;
      }
      if (nextList === undefined || dryRun) {
        const list = nextList ?? layout.list;
        // While another change is in progress, this request can only add its dead nodes to that
        // change. `again` tells kvctl to repeat the request once the other change is over.
        const again = change.kind !== 'rescue' && !includesChange(list, change);
        const result = { listVersion: list.version, change: describeChange(list), again, ...loss };
        if (!dryRun) return result;
        const { members, replication } = list.next ?? list;
        const staying = members.filter(({ id }) => !list.lost.includes(id));
        return { ...result, planned: { members: staying, replication } };
      }
      // An expected disk or peer error is ignored here, and the loop retries.
      await ballots.propose(layout, this.#withAddresses(nextList)).catch(messageOrRethrow);
      if (replica.memberList.layout !== layout) continue;
      // Give up if the pause, which is random and up to 1.5 times `PAUSE_MS`, would end too close
      // to the deadline.
      if (clock.monotonicMs() + 2 * PAUSE_MS >= deadlineMs) throw noQuorumError(layout);
      await sleep(timers, PAUSE_MS * (0.5 + random.fraction()));
    }
  }

  async progress(): Promise<ChangeProgress> {
    const { ports, exchange } = this.reconfiguration;
    for (;;) {
      const { layout } = ports.replica.memberList;
      const reports = await exchange.collectReports(layout);
      if (ports.replica.memberList.layout !== layout) continue;
      // kvctl connects to these addresses. If this node runs on a copied data folder, the list has
      // those of the original cluster, so only addresses that are confirmed to be in this cluster
      // are returned.
      const members = layout.list.members.map((member) => ({
        ...member,
        address:
          (ports.isConfirmedInOwnCluster(member.id) && ports.addressOf(member.id)) || NO_ADDRESS,
      }));
      return { ...buildChangeProgress(layout, reports), members };
    }
  }

  status(): MemberChangeReport {
    const { replica } = this.reconfiguration.ports;
    const { layout, states, hasAllPartitions } = replica.memberList;
    const { version, members } = layout.list;
    return {
      listVersion: version,
      members: members.length,
      partitionsArriving: states.filter(isUnfilled).length,
      change: describeChange(layout.list),
      obstacle:
        layout.isChanging || !hasAllPartitions ? this.reconfiguration.report().waitReason : '',
    };
  }

  /**
   * Returns the nodes that do not respond. Querying them also fetches the newest member list. Nodes
   * that are declared dead are not waited for.
   */
  async #findUnreachableNodes({ absent }: MemberChange): Promise<string[]> {
    const { replica, peerOf } = this.reconfiguration.ports;
    // Until the upgrade is finalized, `#validate` refuses every change, so no node need be queried.
    if (!replica.features.report.final.includes(MEMBER_LIST_FEATURE)) return [];
    const { layout } = replica.memberList;
    const ids = idsOf(layout.nodes);
    const reports = await this.reconfiguration.exchange.collectReports(
      layout,
      ids.filter((id) => !absent.includes(id)),
    );
    // A node that is declared dead was not queried, so its connection decides instead.
    const isUnqueriedButConnected = (id: string) => absent.includes(id) && peerOf(id)?.reachable;
    return ids.filter((id) => !reports.has(id) && !isUnqueriedButConnected(id));
  }

  /** Throws unless this node can start the change, and the nodes that it names are valid. */
  #validate(change: MemberChange): void {
    const { replica, peerOf } = this.reconfiguration.ports;
    const { nodeId, features } = replica;
    const ids = idsOf(replica.memberList.layout.nodes);
    const mayBegin = replica.connected || this.#isWaitingSurvivor(change);
    const unavailableReason =
      this.reconfiguration.whyNotMember() ?? (mayBegin ? undefined : replica.servingState.reason);
    if (unavailableReason !== undefined)
      throw new KvError('UNAVAILABLE', `${nodeId}: ${unavailableReason}`);
    if (!features.report.final.includes(MEMBER_LIST_FEATURE)) {
      throw new KvError('NOT_SUPPORTED', 'members can change only once the cluster is finalized', {
        advice: 'Nothing was changed. Run `kvctl cluster finalize`.',
      });
    }
    const lost = change.kind === 'rescue' ? change.lost : [];
    for (const id of [...change.absent, ...lost, ...('id' in change ? [change.id] : [])]) {
      if (!ids.includes(id) && !wasRemovedBySameChange(replica.memberList.layout.list, change, id))
        throw invalidArgument('node', `"${id}" is not one of the members ${ids.join(', ')}`);
    }
    const alive = lost.find((id) => id === nodeId || peerOf(id)?.reachable === true);
    if (alive !== undefined) {
      throw createRefusedChangeError(
        `${alive} is not lost: it is connected`,
        'Leave it out, or stop it first.',
      );
    }
  }

  /**
   * Whether this node is only waiting at startup for the other members, and the change is a rescue
   * that declares them all lost.
   */
  #isWaitingSurvivor(change: MemberChange): boolean {
    const { replica, startup } = this.reconfiguration.ports;
    return (
      change.kind === 'rescue' &&
      startup.awaitsPeers &&
      replica.memberList.layout.voters.every(
        (id) => id === replica.nodeId || change.lost.includes(id),
      )
    );
  }

  /** The data formats (features) that all members must enable before `nextList` is proposed. */
  #findMissingFeatures(current: MemberList, nextList: MemberList | undefined): string[] {
    if (nextList?.next === undefined) return [];
    const { final } = this.reconfiguration.ports.replica.features.report;
    const inUse = featuresForReplication((current.next ?? current).replication);
    return listMissing([...final, ...inUse], featuresForReplication(nextList.next.replication));
  }

  async #resolveNewNodes(change: MemberChange): Promise<MemberChange> {
    if (change.kind === 'replace') return { ...change, by: await this.#checkNewNode(change.by) };
    if (change.kind !== 'add') return change;
    return {
      ...change,
      nodes: await Promise.all(change.nodes.map((node) => this.#checkNewNode(node))),
    };
  }

  /** Checks that a new node is able to join. Returns it with its address and zone filled in. */
  async #checkNewNode(node: Member): Promise<Member> {
    const { ports, exchange } = this.reconfiguration;
    const { replica, withNonMember, addressOf, timers } = ports;
    const { id } = node;
    if (replica.memberList.layout.has(id)) return { ...node, address: addressOf(id) };
    // A node that was started with seeds announces its address to the members. '' means unknown.
    const findAddress = (): string => node.address || (exchange.joinAddressOf(id) ?? '');
    for (let ms = 0; findAddress() === '' && ms < ANNOUNCE_WAIT_MS; ms += PAUSE_MS)
      await sleep(timers, PAUSE_MS);
    const found = { ...node, address: findAddress() };
    if (found.address === '') {
      throw createRefusedChangeError(
        `${id} has not announced itself`,
        `Start it with --seeds, or name it as ${id}=HOST:PORT.`,
      );
    }
    const { version } = replica.memberList.layout.list;
    const response = await withNonMember(found, (peer) => exchange.sync(peer));
    const cannotJoinError = (why: string): KvError =>
      createRefusedChangeError(`${id} cannot join: ${why}`, 'See its log.');
    if (isReplicaFailure(response)) throw cannotJoinError(response.message);
    if (response.report.isLost === true) {
      throw createRefusedChangeError(
        `${id} at ${found.address} cannot join: it still has its folder from before the rescue`,
        `${REUSE_AFTER_RESCUE_ADVICE}.`,
      );
    }
    if (response.version < version) throw cannotJoinError('it does not accept the member list');
    if (response.report.isQuarantined) throw cannotJoinError('its clock is wrong');
    return { ...found, zone: node.zone || (response.report.zone ?? '') };
  }

  /**
   * Updates the addresses in a list. Members may have moved since the last list, and new nodes find
   * them only through this one.
   */
  #withAddresses(list: MemberList): MemberList {
    const current = ({ members }: Roster): Member[] =>
      members.map((member) => ({
        ...member,
        address: this.reconfiguration.ports.addressOf(member.id) || member.address,
      }));
    return {
      ...list,
      members: current(list),
      next: list.next && { ...list.next, members: current(list.next) },
    };
  }
}

/**
 * Returns the partitions that losing these nodes endangers or leaves without a copy, under any of
 * the layouts.
 */
function computeLoss(
  layouts: readonly Layout[],
  lost: readonly string[],
): Pick<MemberChangeStarted, 'endangered' | 'withoutCopy'> {
  const union = (findPartitions: typeof findEndangeredPartitions): number[] =>
    [...new Set(layouts.flatMap((layout) => findPartitions(layout, lost)))].sort((a, b) => a - b);
  return { endangered: union(findEndangeredPartitions), withoutCopy: union(findLostPartitions) };
}

/** Whether the node is no longer a member because the same change has already been made. */
function wasRemovedBySameChange(
  { members, rescues }: MemberList,
  change: MemberChange,
  id: string,
): boolean {
  if (change.kind === 'rescue') return rescues.some(({ lost }) => lost.includes(id));
  if (change.kind !== 'replace') return false;
  // A node that replaced another has inherited its seat. The seat of a cell proves nothing, because
  // all members of the cell have it.
  const successor = members.find((one) => one.id === change.by.id);
  return change.id === id && successor?.seat !== undefined && cellOf(successor) === undefined;
}

/**
 * Throws if too few voters respond. A ballot that cannot win would end only at the deadline, with
 * an unknown outcome.
 */
function checkVoters(layout: Layout, change: MemberChange, unreachable: readonly string[]): void {
  const isRescue = change.kind === 'rescue';
  const voters = layout.voters.filter((id) => !isRescue || !change.lost.includes(id));
  const needed = isRescue ? voters.length : majority(voters.length);
  const missing = voters.filter((id) => unreachable.includes(id));
  if (voters.length - missing.length >= needed) return;
  const remedy = isRescue ? 'add them to --lost' : 'see `kvctl cluster rescue --help`';
  throw new KvError(
    'NO_QUORUM',
    `the change needs the votes of ${needed} members; no answer from ${missing.join(', ')}`,
    { advice: `Start them. If they are permanently lost, ${remedy}.` },
  );
}

function noQuorumError({ voters }: Layout): KvError {
  return new KvError('NO_QUORUM', `too few of ${voters.join(', ')} have voted on the change`, {
    outcome: 'unknown',
    advice:
      'It may still begin: see `kvctl cluster changes`. It is safe to retry. If a majority is permanently lost, see `kvctl cluster rescue --help`.',
  });
}
