import { backoffMs, NO_JITTER } from '../../../core/load/backoff.js';
import type { Welcome, Link, Linker, NodePong, LinkState } from '../../../io/messages/link.js';
import type { CancelTimer, Timers } from '../../../io/ports/timers.js';
import type { NodeState } from '../nodes/node-state.js';
import type { ClusterMap } from './cluster-map.js';
import { Dialer } from './dialer.js';
import { findClusterMismatch, isNextDevNode } from './foreign-nodes.js';

/** The backoff for rereading the member list, in case disconnected members have new addresses. */
const MEMBER_REFRESH_BACKOFF = { baseMs: 2_000, maxMs: 30_000 };
/** The backoff for polling the identity of a new cluster that has not yet agreed on one. */
const IDENTITY_POLL_BACKOFF = { baseMs: 50, maxMs: 2_000 };

export interface ClusterEvents {
  /** Called when a node of this connection's cluster completes its handshake. */
  onOpen(node: NodeState, welcome: Welcome, roundTripMs: number): void;
  /** Called when a link opens or closes. */
  onChange(): void;
  /** Called when the map switches to the next `kvctl dev`, before its node is connected. */
  onReplaced(welcome: Welcome): void;
}

/**
 * Keeps the `ClusterMap` current, and keeps nodes of other clusters out of it.
 *
 * Only a `Welcome` carries the member list and the cluster identity. To learn of changes, this
 * class therefore opens a temporary link to a connected node, reads its `Welcome`, and closes the
 * link.
 */
export class Discovery {
  readonly dialer: Dialer;
  #closed = false;
  /** The temporary link that is open only to read a `Welcome`. There is at most one. */
  #refreshLink: Link | undefined;
  /** The number of member list refreshes since all members were last connected. */
  #refreshCount = 0;
  #nextRefreshMs = -Infinity;
  /**
   * When to next try the own addresses of members that are connected only indirectly, for example
   * through a load balancer.
   */
  #nextDirectDialMs = -Infinity;
  #cancelIdentityPoll: CancelTimer | undefined;
  #identityPollCount = 0;

  constructor(
    private readonly map: ClusterMap,
    private readonly linker: Linker,
    private readonly timers: Timers,
    endpoints: readonly string[],
    private readonly events: ClusterEvents,
  ) {
    this.dialer = new Dialer(map, linker, endpoints, (node, state) => this.#onState(node, state));
  }

  /** Rereads the member list if the node has a newer one. */
  onPong(node: NodeState, { placementVersion }: NodePong): void {
    if (placementVersion > (this.map.welcome?.placementVersion ?? Infinity))
      this.#fetchWelcome(node);
  }

  /**
   * Called periodically. Redials members, and rereads the member list with backoff while any member
   * is disconnected, because its address may have changed.
   */
  checkForMovedMembers(nowMs: number): void {
    const isDue = nowMs >= this.#nextDirectDialMs;
    if (isDue) this.#nextDirectDialMs = nowMs + MEMBER_REFRESH_BACKOFF.maxMs;
    this.dialer.dialMembers({ includeIndirect: isDue });
    if (nowMs < this.#nextRefreshMs || this.#refreshLink !== undefined) return;
    if (this.map.reachesAllMembers) this.#refreshCount = 0;
    else this.refreshMembers(nowMs);
  }

  /** Fetches a new `Welcome` from a connected node, to refresh the member list and the identity. */
  refreshMembers(nowMs: number): void {
    const open = this.map.nodes.filter((node) => node.open);
    const target = open[this.#refreshCount % open.length];
    if (target === undefined) return;
    this.#nextRefreshMs =
      nowMs + backoffMs(MEMBER_REFRESH_BACKOFF, this.#refreshCount++, NO_JITTER);
    this.#fetchWelcome(target);
  }

  close(): Promise<void> {
    this.#closed = true;
    this.#cancelIdentityPoll?.();
    void this.#refreshLink?.close(/* graceMs */ 0);
    return this.dialer.close();
  }

  #fetchWelcome(target: NodeState): void {
    if (this.#refreshLink !== undefined || this.#closed) return;
    const onState = (state: LinkState): void => {
      if (this.#refreshLink !== link) return;
      this.#refreshLink = undefined;
      void link.close(/* graceMs */ 0);
      if (this.#closed || state.kind === 'closed') return;
      if (findClusterMismatch(state.welcome, this.map.welcome, this.map.identity) === undefined)
        this.#applyWelcome(state.welcome);
    };
    const link = this.linker.open(target.endpoint, onState, () => this.map.identity);
    this.#refreshLink = link;
  }

  #onState(node: NodeState, state: LinkState): void {
    if (state.kind === 'open') this.#onWelcome(node, state.welcome, state.roundTripMs);
    else this.dialer.onClosed(node, state);
    const { welcome: own, nodes } = this.map;
    if (own !== undefined && !nodes.some(({ open }) => open)) {
      // No node is connected, so redial the user's endpoints. One that was dropped as a duplicate
      // may lead to a different node by now.
      this.dialer.dialEndpoints();
      const next = nodes
        .map(({ foreignWelcome }) => foreignWelcome)
        .find((welcome) => welcome !== undefined && isNextDevNode(welcome, own));
      if (next !== undefined) this.#changeCluster(next);
    }
    this.#pollIdentity();
    this.events.onChange();
  }

  #onWelcome(node: NodeState, welcome: Welcome, roundTripMs: number): void {
    const mismatch = findClusterMismatch(welcome, this.map.welcome, this.map.identity);
    if (mismatch !== undefined) {
      // The node is *foreign*: it belongs to another cluster, or cannot say yet to which.
      if (node.foreignWelcome === undefined) this.#identityPollCount = 0;
      node.onForeign(welcome, mismatch.code, mismatch.reason);
      return;
    }
    // The dialer drops the link if the node is already connected through a better one.
    if (!this.dialer.onOpened(node, welcome, roundTripMs)) return;
    this.#applyWelcome(welcome);
    this.map.markFarNodes();
    this.events.onOpen(node, welcome, roundTripMs);
  }

  #applyWelcome(welcome: Welcome): void {
    const hasNewList = this.map.update(welcome);
    this.dialer.dropStale();
    if (hasNewList) this.dialer.dialMembers({ includeIndirect: true });
  }

  /** Forgets the current `kvctl dev`, and connects to the one that has replaced it. */
  #changeCluster(welcome: Welcome): void {
    this.dialer.reset();
    void this.#refreshLink?.close(/* graceMs */ 0);
    this.#refreshLink = undefined;
    this.map.forgetCluster();
    this.dialer.dialEndpoints();
    this.#applyWelcome(welcome);
    this.events.onReplaced(welcome);
  }

  /**
   * A new cluster accepts connections before it has chosen its identity. This method repeats
   * handshakes, with backoff, in the two cases where the identity is still missing:
   *
   * - This connection's own cluster has reported none. One connected node is asked again.
   * - A node was rejected as foreign, and reported none (`isUnidentified`). Its link is reopened.
   */
  #pollIdentity(): void {
    if (this.#cancelIdentityPoll !== undefined || this.#closed) return;
    const listUnidentified = () => this.map.nodes.filter((node) => node.isUnidentified);
    const findNodeToPoll = () =>
      this.map.identity === '' ? this.map.nodes.find(({ open }) => open) : undefined;
    if (listUnidentified().length === 0 && findNodeToPoll() === undefined) return;
    this.#cancelIdentityPoll = this.timers.after(
      backoffMs(IDENTITY_POLL_BACKOFF, this.#identityPollCount++, NO_JITTER),
      () => {
        this.#cancelIdentityPoll = undefined;
        const connectedNode = findNodeToPoll();
        if (connectedNode !== undefined) this.#fetchWelcome(connectedNode);
        const unidentifiedNodes = listUnidentified();
        for (const node of unidentifiedNodes) this.dialer.redial(node);
        // If links were reopened, their `#onState` schedules the next poll.
        if (unidentifiedNodes.length === 0) this.#pollIdentity();
      },
    );
  }
}
