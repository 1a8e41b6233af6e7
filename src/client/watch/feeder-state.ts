// The state that a connection's watches share for one feeder, a replica that serves watches. It
// limits how many watches start on the node at once. It also holds the watch groups: watches that
// have caught up, and share one long poll.
//
// A part is the subset of a watch's partitions that one feeder serves. Its cursor holds its
// position in each replica's buffer of recent changes. A replica that has discarded the position
// responds with STALE.

import type { CallSignal } from '../../core/cancellation.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import { toKeyString } from '../../core/watch/range-table.js';
import { hashNodeId, type WatchCursor } from '../../core/watch/resume-token.js';
import type { NodeFailure, NodeWatch, PageResponse } from '../../io/messages/link.js';
import type { Connection } from '../connection.js';
import type { NodeState } from '../routing/node-state.js';
import { FeederHealth } from './feeder-health.js';
import { SharedPoll } from './shared-poll.js';
import type { NotifyWatch, Subscription } from './subscription.js';
import { POLL_WAIT_MS, type WatchPart, type WatchPlan } from './watch-part.js';

/**
 * Limits the calls that starting watches have in flight to one node. Here `bytes` counts the keys
 * that they may scan. The limit is a fraction of what a replica will queue, so that other clients
 * can still scan.
 */
const START_WINDOW = { calls: 64, bytes: 4_096 };
const CANCELLED: NodeFailure = {
  kind: 'failure',
  code: 'CANCELLED',
  outcome: 'none',
  message: 'the call was canceled',
};

export class FeederState {
  /**
   * A random number that breaks ties between nodes, so that a connection's watches gather on few of
   * them.
   */
  readonly rank: number;
  readonly health: FeederHealth;
  /** The poll of each watch group, by group name. */
  readonly #polls = new Map<string, SharedPoll>();
  /** A semaphore for the calls of starting watches. */
  readonly #window = new Window(START_WINDOW);
  /**
   * Caches recent STALE responses by position. After the node restarts, all watches of a group
   * request the same lost position.
   */
  readonly #staleResponses = new Map<string, NodeFailure>();
  /** When `#staleResponses` is next cleared. */
  #staleUntilMs = 0;

  constructor(
    private readonly connection: Connection,
    private readonly node: NodeState,
  ) {
    this.rank = connection.randomHash();
    this.health = new FeederHealth(connection, node);
  }

  /**
   * Adds a part to its watch group. Returns undefined if the part has no position on this node,
   * which happens if another node has taken over the address.
   */
  subscribe(plan: WatchPlan, part: WatchPart, notify: NotifyWatch): Subscription | undefined {
    const start = part.cursor.positions.get(hashNodeId(this.node.name));
    if (start === undefined) return undefined;
    const name = buildGroupName(plan);
    let poll = this.#polls.get(name);
    if (poll === undefined || poll.hasEnded) {
      poll = new SharedPoll(this.connection, this.node, this.health, plan);
      this.#polls.set(name, poll);
    }
    return poll.add(plan, part, start, notify);
  }

  /**
   * Sends a call that does not wait for changes, once the window has capacity for it. If the part
   * can join a watch group by then, returns 'join' without a call, because the group finds what all
   * its new parts have missed in one pass.
   */
  async fetchOrJoin(
    plan: WatchPlan,
    part: WatchPart,
    request: NodeWatch,
    signal: CallSignal,
  ): Promise<PageResponse | 'join'> {
    if (this.#canJoin(plan, part)) return 'join';
    const { connection } = this;
    const { cursor } = part;
    // The node scans the existing keys if a scan is unfinished, or if a new watch wants them.
    const willScan = cursor.scan !== undefined || (cursor.positions.size === 0 && !request.fromNow);
    let start!: () => void;
    const started = new Promise<void>((resolve) => void (start = resolve));
    const arrivedMs = connection.nowMs();
    const bytes = willScan ? request.limit : 0;
    // `started` resolves when the window admits or refuses the call, or when the signal fires.
    const ticket: WindowTicket = {
      state: 'outside',
      bytes,
      arrivedMs,
      deadlineMs: Infinity,
      start,
      refuse: start,
    };
    signal.addEventListener('abort', start);
    this.#window.enter(ticket, arrivedMs);
    try {
      await started;
      if (signal.aborted) return CANCELLED;
      return this.#canJoin(plan, part) ? 'join' : await this.#fetchPage(request, cursor, signal);
    } finally {
      signal.removeEventListener('abort', start);
      this.#window.leave(ticket, connection.nowMs());
    }
  }

  #canJoin(plan: WatchPlan, { mode, cursor }: WatchPart): boolean {
    if (mode !== 'starting' || cursor.scan !== undefined) return false;
    return this.#polls.get(buildGroupName(plan))?.canContinue(cursor) === true;
  }

  async #fetchPage(
    request: NodeWatch,
    cursor: WatchCursor,
    signal: CallSignal,
  ): Promise<PageResponse> {
    const { connection, node } = this;
    const link = connection.watchLinks.getLink(node);
    if (cursor.positions.size === 0) return link.fetchPage(request, signal);
    if (connection.nowMs() >= this.#staleUntilMs) {
      this.#staleResponses.clear();
      this.#staleUntilMs = connection.nowMs() + POLL_WAIT_MS;
    }
    const nodePosition = cursor.positions.get(hashNodeId(node.name));
    const name = `${nodePosition?.epoch} ${nodePosition?.position} ${toKeyString(cursor.partitions)}`;
    const response = this.#staleResponses.get(name) ?? (await link.fetchPage(request, signal));
    if (response.kind === 'failure' && response.code === 'STALE')
      this.#staleResponses.set(name, response);
    return response;
  }
}

/** Returns the name of a watch's group. Watches with the same name can share a poll. */
function buildGroupName({ clusterId, level, keysOnly }: WatchPlan): string {
  return `${clusterId} ${level} ${keysOnly}`;
}
