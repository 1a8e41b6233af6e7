import type { Layout } from '../../core/members/layout.js';
import {
  idsOf,
  MAX_MEMBERS,
  type ListBallot,
  type ListVotes,
  type MemberList,
} from '../../core/members/member-list.js';
import type { ListMessage, MemberReport } from '../../io/messages/member-rpcs.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import { problemIn, type MemberPorts } from './member-ports.js';

const TIMEOUT_MS = 2_000;
/**
 * The timeout for a node that was declared dead, beyond its distance. It must not slow every step
 * down.
 */
const ABSENT_MS = 200;
/** How long the address of a node that waits to be added is remembered. */
const JOIN_REQUEST_MS = 10_000;
const BEHIND = 'it has not recorded the member list yet';

export type Reports = ReadonlyMap<string, MemberReport>;

/** Spreads the member list, and tells how far each node has come with it. */
export class ListExchange {
  readonly #joinRequests = new Map<string, { address: string; untilMs: number }>();
  #problem: string | undefined;

  constructor(
    private readonly ports: MemberPorts,
    private readonly ownReport: () => MemberReport,
  ) {
    const { replica } = ports;
    replica.answer('member-list', async (request) => {
      await this.#receive(request);
      if (request.knock !== undefined) this.#noteJoinRequest(request.from, request.knock);
      return { kind: 'reply', ...this.#messageFor(request.version), report: ownReport() };
    });
    replica.answer('list-vote', async (request) => {
      const isOurs = await this.#receive(request);
      try {
        const votes = isOurs ? await replica.list.vote(request.version, request) : undefined;
        return { kind: 'reply', ...this.#messageFor(request.version), votes };
      } catch (error) {
        return { kind: 'failed', code: 'STORE_FAILED', message: problemIn(error) };
      }
    });
  }

  /** Where a node waits to be added; undefined if it has not said so lately. */
  joinAddressOf(nodeId: string): string | undefined {
    const joining = this.#joinRequests.get(nodeId);
    return joining !== undefined && this.ports.clock.monotonicMs() < joining.untilMs
      ? joining.address
      : undefined;
  }

  /** Gives both nodes the later of their lists. `theirs` is the version that the peer may have. */
  async sync(
    peer: Peer,
    theirs = Infinity,
    timeoutMs = TIMEOUT_MS,
  ): Promise<RpcReply<'member-list'> | ReplicaFailure> {
    const { replica, clock, addressOf, certified, isConfirmed } = this.ports;
    const from = replica.nodeId;
    const knock = replica.list.layout.has(from) ? undefined : addressOf(from) || certified?.address;
    // This node may be a copy, and the peer a node of the original cluster.
    const mayTell = isConfirmed(peer.nodeId);
    const request = { ...this.#messageFor(mayTell ? theirs : Infinity), from, knock };
    const reply = await peer.ask('member-list', request, clock.monotonicMs() + timeoutMs);
    if (isReplicaFailure(reply)) return reply;
    await this.#receive(reply);
    const isBehind = mayTell && reply.version < request.version && request.list === undefined;
    return isBehind ? this.sync(peer, reply.version, timeoutMs) : reply;
  }

  /**
   * The reports of the nodes that answer, this one included. Partition states are by `layout`.
   * `theirs` is as for {@link sync}.
   */
  async collectReports(
    layout: Layout,
    ids: readonly string[] = idsOf(layout.nodes),
    theirs = Infinity,
  ): Promise<Reports> {
    const { replica, peerOf } = this.ports;
    const reports = new Map<string, MemberReport>();
    const take = (id: string, report: MemberReport, isCurrent: boolean): void =>
      void reports.set(id, isCurrent ? report : { ...report, places: [], obstacle: BEHIND });
    await Promise.all(
      ids.map(async (id) => {
        const peer = peerOf(id);
        if (peer?.raw.connected !== true || !layout.has(id)) return;
        // Before its introduction, a node may not know that its folder is an old copy.
        const wasIntroduced = peer.connected;
        const absentMs = Math.min(ABSENT_MS + 2 * (peer.roundTripMs ?? 0), TIMEOUT_MS);
        const timeoutMs = layout.awaits(id) ? TIMEOUT_MS : absentMs;
        const reply = await this.sync(peer.raw, theirs, timeoutMs);
        if (isReplicaFailure(reply)) return;
        const isReliable = (wasIntroduced && peer.connected) || reply.report.places.length === 0;
        take(id, reply.report, isReliable && reply.version === layout.list.version);
      }),
    );
    take(replica.nodeId, this.ownReport(), replica.list.layout === layout);
    return reports;
  }

  /** The votes of a member after this ballot on the list after `list`; undefined if it gave none. */
  async vote(nodeId: string, list: MemberList, ballot: ListBallot): Promise<ListVotes | undefined> {
    const { replica, peerOf, clock } = this.ports;
    const other = peerOf(nodeId);
    if (nodeId !== replica.nodeId && other?.reachable !== true) return undefined;
    const clusterIdentity = replica.clusterIdentity.known;
    const request = { clusterIdentity, version: list.version, list, ...ballot };
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const reply = await (other?.raw ?? replica).ask('list-vote', request, deadlineMs);
    if (isReplicaFailure(reply)) return undefined;
    await this.#receive(reply);
    return reply.votes;
  }

  /** Asks the nodes to record this node's incarnation on disk. Returns those that have. */
  async recordAt(ids: readonly string[]): Promise<string[]> {
    const { replica, peerOf, clock } = this.ports;
    const request = { nodeId: replica.nodeId, incarnation: replica.incarnation };
    const asked = ids.flatMap((id) => peerOf(id) ?? []).filter((peer) => peer.reachable);
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const asking = asked.map((peer) => peer.ask('record-incarnation', request, deadlineMs));
    const answers = await Promise.all(asking);
    return asked.filter((_, at) => answers[at]?.kind === 'reply').map(({ nodeId }) => nodeId);
  }

  #messageFor(theirs: number): ListMessage {
    const { replica } = this.ports;
    const { list } = replica.list.layout;
    const { version } = list;
    return {
      clusterIdentity: replica.clusterIdentity.known,
      version,
      list: theirs < version ? list : undefined,
    };
  }

  /** Records a later list. Returns whether the sender is known to belong to this cluster. */
  async #receive({ clusterIdentity, list }: ListMessage): Promise<boolean> {
    const { replica, log } = this.ports;
    const { known } = replica.clusterIdentity;
    const { isNew, state } = replica.servingState;
    const isOurs = known !== '' && known === clusterIdentity;
    const isEmptyNode =
      known === '' && (isNew || state === 'refilling' || replica.list.layout.list.version === 0);
    try {
      if (list !== undefined && (isOurs || isEmptyNode)) await replica.list.learn(list);
    } catch (error) {
      const problem = problemIn(error);
      if (problem !== this.#problem)
        log.warn(
          { event: 'members.unrecorded' },
          `a later member list was not recorded: ${problem}`,
        );
      this.#problem = problem;
    }
    return isOurs;
  }

  #noteJoinRequest(nodeId: string, address: string): void {
    for (const id of this.#joinRequests.keys())
      if (this.joinAddressOf(id) === undefined) this.#joinRequests.delete(id);
    if (this.#joinRequests.size >= MAX_MEMBERS && !this.#joinRequests.has(nodeId)) return;
    this.#joinRequests.set(nodeId, {
      address,
      untilMs: this.ports.clock.monotonicMs() + JOIN_REQUEST_MS,
    });
  }
}
