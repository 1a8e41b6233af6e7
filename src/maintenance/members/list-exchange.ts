// Both sides of the RPCs that carry member lists. The same RPCs carry Paxos votes on the next list,
// and each node's report on its progress in a membership change. When n1 calls `sync` with n2:
//
// 1. n1 sends its list version.
// 2. n2's handler responds with its own version and report, and with its list if n1 is behind.
// 3. n1 stores a newer list in `#learnAndCheckCluster`.
// 4. If n2 is behind instead, n1 calls again and includes its list.
//
// A `Layout` is a member list with its partition placement. A node's cluster identity is '' until
// the node has learned it.

import type { Layout } from '../../core/members/layout.js';
import {
  idsOf,
  MAX_MEMBERS,
  type ListBallot,
  type ListVotes,
  type MemberList,
} from '../../core/members/member-list.js';
import type { MemberListMessage, MemberReport } from '../../io/messages/member-rpcs.js';
import type { RpcResponse } from '../../io/messages/peer-rpcs.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import { messageOrRethrow, type MemberPorts } from './member-ports.js';

const TIMEOUT_MS = 2_000;
/**
 * The timeout for a node that was declared dead, in addition to two round trips. It is short, so
 * that a dead node does not slow down every step of a change.
 */
const DEAD_NODE_TIMEOUT_MS = 200;
/** How long the address of a node that waits to be added is remembered. */
const JOIN_REQUEST_TTL_MS = 10_000;
/** The `peerVersion` with which the first message omits the list. */
export const ASSUME_PEER_CURRENT = Infinity;
/** The `peerVersion` with which the first message includes the list. */
export const ASSUME_PEER_BEHIND = 0;
/** The version of the placeholder list of a new node, which only names the nodes to contact. */
const CONTACT_LIST_VERSION = 0;
const BEHIND_REASON = 'it has not recorded the member list yet';

/** The nodes' reports, by node id. */
export type Reports = ReadonlyMap<string, MemberReport>;

/** Distributes the member list, and collects each node's progress with it. */
export class ListExchange {
  readonly #joinRequests = new Map<string, { address: string; untilMs: number }>();
  /** The last error from storing a list, so that it is logged only once. */
  #lastStoreError: string | undefined;

  constructor(
    private readonly ports: MemberPorts,
    private readonly ownReport: () => MemberReport,
  ) {
    const { replica } = ports;
    replica.registerHandler('member-list', async (request) => {
      await this.#learnAndCheckCluster(request);
      if (request.joinAddress !== undefined)
        this.#recordJoinRequest(request.from, request.joinAddress);
      return { kind: 'reply', ...this.#buildMessage(request.version), report: ownReport() };
    });
    replica.registerHandler('list-vote', async (request) => {
      const isSameCluster = await this.#learnAndCheckCluster(request);
      try {
        const votes = isSameCluster
          ? await replica.memberList.vote(request.version, request)
          : undefined;
        return { kind: 'reply', ...this.#buildMessage(request.version), votes };
      } catch (error) {
        return { kind: 'failed', code: 'STORE_FAILED', message: messageOrRethrow(error) };
      }
    });
  }

  /**
   * Returns the address of a node that is waiting to be added, or undefined if it has not announced
   * itself recently.
   */
  joinAddressOf(nodeId: string): string | undefined {
    const joining = this.#joinRequests.get(nodeId);
    return joining !== undefined && this.ports.clock.monotonicMs() < joining.untilMs
      ? joining.address
      : undefined;
  }

  /**
   * Brings both nodes to the newer of their two lists. `peerVersion` is the version that the peer
   * is assumed to have. The first call already includes this node's list if the list is newer than
   * that.
   */
  async sync(
    peer: Peer,
    peerVersion = ASSUME_PEER_CURRENT,
    timeoutMs = TIMEOUT_MS,
  ): Promise<RpcResponse<'member-list'> | ReplicaFailure> {
    const { replica, clock, addressOf, certifiedMember, isConfirmedInOwnCluster } = this.ports;
    const from = replica.nodeId;
    // A node that is not a member asks to be added, by sending its address. If that is not known,
    // it sends the address in its identity file (`certifiedMember`).
    const joinAddress = replica.memberList.layout.has(from)
      ? undefined
      : addressOf(from) || certifiedMember?.address;
    // This node may be running on a copy of another cluster's data folder. Its list must not reach
    // that original cluster, so the list goes only to peers that are confirmed to be in this node's
    // cluster.
    const maySendList = isConfirmedInOwnCluster(peer.nodeId);
    const request = {
      ...this.#buildMessage(maySendList ? peerVersion : ASSUME_PEER_CURRENT),
      from,
      joinAddress,
    };
    const response = await peer.callRpc('member-list', request, clock.monotonicMs() + timeoutMs);
    if (isReplicaFailure(response)) return response;
    await this.#learnAndCheckCluster(response);
    const isBehind =
      maySendList && response.version < request.version && request.list === undefined;
    return isBehind ? this.sync(peer, response.version, timeoutMs) : response;
  }

  /**
   * Returns the reports of the nodes that respond, including this one. A node that does not have
   * `layout`'s list is reported as behind, with no partition states. `peerVersion` is as for
   * {@link sync}.
   */
  async collectReports(
    layout: Layout,
    ids: readonly string[] = idsOf(layout.nodes),
    peerVersion = ASSUME_PEER_CURRENT,
  ): Promise<Reports> {
    const { replica, peerOf } = this.ports;
    const reports = new Map<string, MemberReport>();
    const addReport = (id: string, report: MemberReport, isCurrent: boolean): void =>
      void reports.set(
        id,
        isCurrent ? report : { ...report, partitionStates: [], waitReason: BEHIND_REASON },
      );
    await Promise.all(
      ids.map(async (id) => {
        const peer = peerOf(id);
        if (peer?.raw.connected !== true || !layout.has(id)) return;
        // Lists travel over `raw`, the connection that is usable even before the introduction. But
        // only the introduction tells a node that its folder is an old copy. Until then, the node
        // may report partitions whose data it lacks.
        const wasIntroduced = peer.connected;
        const deadNodeTimeoutMs = Math.min(
          DEAD_NODE_TIMEOUT_MS + 2 * (peer.roundTripMs ?? 0),
          TIMEOUT_MS,
        );
        const isDeclaredDead = !layout.mustWaitFor(id);
        const timeoutMs = isDeclaredDead ? deadNodeTimeoutMs : TIMEOUT_MS;
        const response = await this.sync(peer.raw, peerVersion, timeoutMs);
        if (isReplicaFailure(response)) return;
        // Trust partition states only if the peer was introduced both before and after the call.
        const isReliable =
          (wasIntroduced && peer.connected) || response.report.partitionStates.length === 0;
        addReport(id, response.report, isReliable && response.version === layout.list.version);
      }),
    );
    addReport(replica.nodeId, this.ownReport(), replica.memberList.layout === layout);
    return reports;
  }

  /**
   * Sends a member a ballot on the successor of `list`. Returns its resulting votes, or undefined
   * if it gave none.
   */
  async vote(nodeId: string, list: MemberList, ballot: ListBallot): Promise<ListVotes | undefined> {
    const { replica, peerOf, clock } = this.ports;
    const other = peerOf(nodeId);
    if (nodeId !== replica.nodeId && other?.reachable !== true) return undefined;
    const clusterIdentity = replica.clusterIdentity.id;
    const request = { clusterIdentity, version: list.version, list, ...ballot };
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    // This node has no peer for itself, and calls its own replica.
    const response = await (other?.raw ?? replica).callRpc('list-vote', request, deadlineMs);
    if (isReplicaFailure(response)) return undefined;
    await this.#learnAndCheckCluster(response);
    return response.votes;
  }

  /** Asks the nodes to record this node's incarnation on disk. Returns those that did. */
  async recordIncarnationAt(ids: readonly string[]): Promise<string[]> {
    const { replica, peerOf, clock } = this.ports;
    const request = { nodeId: replica.nodeId, incarnation: replica.incarnation };
    const targets = ids.flatMap((id) => peerOf(id) ?? []).filter((peer) => peer.reachable);
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const calls = targets.map((peer) => peer.callRpc('record-incarnation', request, deadlineMs));
    const responses = await Promise.all(calls);
    return targets
      .filter((_, index) => responses[index]?.kind === 'reply')
      .map(({ nodeId }) => nodeId);
  }

  /** Returns the fields that all messages share, with the list only if the peer's is older. */
  #buildMessage(peerVersion: number): MemberListMessage {
    const { replica } = this.ports;
    const { list } = replica.memberList.layout;
    const { version } = list;
    return {
      clusterIdentity: replica.clusterIdentity.id,
      version,
      list: peerVersion < version ? list : undefined,
    };
  }

  /**
   * Stores the message's list if it is newer. Returns whether the sender is known to belong to this
   * cluster.
   */
  async #learnAndCheckCluster({ clusterIdentity, list }: MemberListMessage): Promise<boolean> {
    const { replica, log } = this.ports;
    const { id } = replica.clusterIdentity;
    // `isNew` means that the data folder was empty, and 'refilling' that the node has lost data.
    const { isNew, state } = replica.servingState;
    const isSameCluster = id !== '' && id === clusterIdentity;
    // A node without data cannot check the identity, so it accepts a list from any sender.
    const hasOnlyContacts = replica.memberList.layout.list.version === CONTACT_LIST_VERSION;
    const isEmptyNode = id === '' && (isNew || state === 'refilling' || hasOnlyContacts);
    try {
      if (list !== undefined && (isSameCluster || isEmptyNode))
        await replica.memberList.learn(list);
    } catch (error) {
      const problem = messageOrRethrow(error);
      if (problem !== this.#lastStoreError)
        log.warn(
          { event: 'members.unrecorded' },
          `a newer member list could not be recorded: ${problem}`,
        );
      this.#lastStoreError = problem;
    }
    return isSameCluster;
  }

  #recordJoinRequest(nodeId: string, address: string): void {
    for (const id of this.#joinRequests.keys())
      if (this.joinAddressOf(id) === undefined) this.#joinRequests.delete(id);
    if (this.#joinRequests.size >= MAX_MEMBERS && !this.#joinRequests.has(nodeId)) return;
    this.#joinRequests.set(nodeId, {
      address,
      untilMs: this.ports.clock.monotonicMs() + JOIN_REQUEST_TTL_MS,
    });
  }
}
