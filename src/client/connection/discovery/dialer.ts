import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import { NO_ADDRESS } from '../../../core/members/addresses.js';
import type { Link, Linker, LinkState, Welcome } from '../../../io/messages/link.js';
import type { RefusedEndpoint } from '../../api/types/options.js';
import { NodeState } from '../nodes/node-state.js';
import type { ClusterMap } from './cluster-map.js';

/** How long a node that left the cluster has to respond to the calls in flight. */
const REMOVED_NODE_GRACE_MS = 1_000;
/**
 * The maximum number of links that connect to one endpoint at once. More than one is allowed
 * because a load balancer may pick a frozen node.
 */
const MAX_PENDING_LINKS = 2;

/**
 * Keeps one link to each member.
 *
 * The user's endpoints are only entry points: each may be a DNS name for several nodes, a load
 * balancer or a tunnel. Each member gets a *direct* link to its listed address. Until that link
 * opens, any other link that reached the member is used instead.
 *
 * Each entry of `map.nodes` stands for one link, so two entries may lead to the same node. Its
 * `memberId` is the member that is expected there, and its `nodeId` is the node that responded.
 */
export class Dialer {
  /** Endpoints that failed permanently and are not dialed again. */
  #abandonedEndpoints: RefusedEndpoint[] = [];
  /** Links that were dropped, but are still waiting for responses. */
  readonly #drainingLinks = new Set<Link>();
  #closed = false;

  constructor(
    private readonly map: ClusterMap,
    private readonly linker: Linker,
    /** The endpoints that the user named. */
    readonly endpoints: readonly string[],
    private readonly onState: (node: NodeState, state: LinkState) => void,
  ) {}

  /** The endpoints that failed permanently or that lead to a different cluster. */
  get refused(): readonly RefusedEndpoint[] {
    const foreign = this.map.nodes.flatMap(({ endpoint, failure }) =>
      failure?.code === 'WRONG_CLUSTER'
        ? [{ endpoint, code: failure.code, message: failure.message }]
        : [],
    );
    return [...this.#abandonedEndpoints, ...foreign];
  }

  /**
   * The user's endpoints that may lead to a disconnected member, such as a load balancer. Empty
   * while no node is connected, because all endpoints are then dialed anyway.
   */
  get indirectEndpoints(): readonly string[] {
    if (this.#closed || this.map.reachesAllMembers || !this.map.nodes.some(({ open }) => open))
      return [];
    return this.endpoints.filter(
      (endpoint) => !this.map.isMemberAddress(endpoint) && !this.#isAbandoned(endpoint),
    );
  }

  dialEndpoints(): void {
    for (const endpoint of this.endpoints) this.#ensureLink(endpoint);
  }

  /**
   * Opens one more link to each of the {@link indirectEndpoints}. Only links that reach a new node
   * are kept.
   */
  dialIndirectEndpoints(): void {
    for (const endpoint of this.indirectEndpoints) {
      const pending = this.map.nodes.filter((node) => node.endpoint === endpoint && !node.open);
      if (pending.length >= MAX_PENDING_LINKS) this.#drop(pending[0] as NodeState);
      this.#addLink(endpoint);
    }
  }

  /**
   * Dials the address of each disconnected member. A member that is connected through an indirect
   * link may never be reachable at its own address, so it is dialed only with `includeIndirect`.
   */
  dialMembers({ includeIndirect }: { includeIndirect: boolean }): void {
    this.map.placement?.members.forEach(({ address, id }, index) => {
      const node = this.map.byMember[index];
      if (node?.open !== true || (includeIndirect && !node.isDirect)) this.#ensureLink(address, id);
    });
  }

  /** Repeats the node's handshake on a new link. */
  redial(node: NodeState): void {
    void node.link.close(/* graceMs */ 0);
    this.#connect(node);
  }

  /** Handles the handshake of a node of this cluster. Returns false if the link is a duplicate. */
  onOpened(node: NodeState, welcome: Welcome, roundTripMs: number): boolean {
    const linksToSameNode = this.map.nodes.filter(
      (other) => other !== node && (other.nodeId ?? other.memberId) === welcome.nodeId,
    );
    const duplicate = linksToSameNode.find(({ open }) => open);
    // Keep one link per node: the direct one if there is one, and otherwise the older one.
    if (duplicate !== undefined && (duplicate.isDirect || !node.isAddressOf(welcome))) {
      this.#drop(node);
      return false;
    }
    node.onOpened(welcome, roundTripMs);
    // Drop the node's other links, except one that is still dialing a member's address. Let their
    // calls in flight finish.
    for (const other of linksToSameNode)
      if (other === duplicate || !this.map.isMemberAddress(other.endpoint))
        this.#drop(other, /* graceMs */ MAX_TIMEOUT_MS);
    return true;
  }

  onClosed(node: NodeState, state: LinkState & { kind: 'closed' }): void {
    node.onClosed(state);
    const { endpoint } = node;
    if (state.fatal)
      this.#abandonedEndpoints.push({ endpoint, code: state.code, message: state.message });
    // Whether another link leads to the same endpoint, or is connected to the expected member.
    const hasOtherLink = this.map.nodes.some(
      (other) =>
        other !== node &&
        (other.endpoint === endpoint || (other.open && other.nodeId === node.memberId)),
    );
    if (state.fatal || (hasOtherLink && node.isUnreachable)) this.#drop(node);
    this.dialMembers({ includeIndirect: false });
  }

  /** Drops the links to former members and to former addresses. */
  dropStale(): void {
    const members = this.map.placement?.members ?? [];
    const ids = new Set(members.map((member) => member.id));
    const hasOpenMember = this.map.nodes.some((node) => node.open && ids.has(node.name));
    for (const node of this.map.nodes) {
      const id = node.nodeId ?? node.memberId;
      // A node that has left can still report the member list, so keep it until a member is
      // connected.
      const hasLeft = id !== undefined && !ids.has(id) && (hasOpenMember || !node.open);
      const hasMoved = node.memberId !== undefined && !this.map.isMemberAddress(node.endpoint);
      if (hasLeft || (hasMoved && !node.open)) this.#drop(node, REMOVED_NODE_GRACE_MS);
    }
    this.map.matchMembers();
  }

  /** Drops all links, and forgets which endpoints have failed. */
  reset(): void {
    for (const node of this.map.nodes) this.#drop(node);
    this.#abandonedEndpoints = [];
  }

  /**
   * Closes all links without waiting for calls, because a ping or probe to a frozen node would
   * block that.
   */
  async close(): Promise<void> {
    this.#closed = true;
    const links = [...this.#drainingLinks, ...this.map.nodes.map(({ link }) => link)];
    await Promise.all(links.map((link) => link.close(/* graceMs */ 0)));
  }

  #isAbandoned(endpoint: string): boolean {
    return this.#abandonedEndpoints.some((refused) => refused.endpoint === endpoint);
  }

  /** Dials the endpoint unless it has a link. `memberId` is the member that is expected there. */
  #ensureLink(endpoint: string, memberId?: string): void {
    if (this.map.nodes.some((node) => node.endpoint === endpoint)) return;
    if (endpoint !== NO_ADDRESS && !this.#isAbandoned(endpoint)) this.#addLink(endpoint, memberId);
  }

  #addLink(endpoint: string, memberId?: string): void {
    const node = new NodeState(endpoint, memberId);
    this.map.add(node);
    this.#connect(node);
  }

  /**
   * Opens the node's link. It sends no cluster identity, so that even a node of another cluster
   * completes the handshake and reveals its own.
   */
  #connect(node: NodeState): void {
    const link = this.linker.open(node.endpoint, (state) => {
      if (node.link === link && !this.#closed && this.map.nodes.includes(node))
        this.onState(node, state);
    });
    node.link = link;
  }

  /** Forgets a node, and closes its link after giving the calls in flight up to `graceMs`. */
  #drop(node: NodeState, graceMs = 0): void {
    node.onDropped();
    this.map.remove(node);
    this.#drainingLinks.add(node.link);
    void node.link.close(graceMs).then(() => this.#drainingLinks.delete(node.link));
  }
}
