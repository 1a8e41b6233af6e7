// The state that a connection's watches share for one feeder.
//
// A watch part's *cursor* holds its position in each replica's change buffer, and the progress of
// its initial scan while that is unfinished. A part is *starting* while it scans or looks for a
// feeder.

import type { CallSignal } from '../../../core/cancellation.js';
import { Window, type WindowTicket } from '../../../core/load/window.js';
import { toKeyString } from '../../../core/watch/range-table.js';
import { hashNodeId, type WatchCursor } from '../../../core/watch/resume-token.js';
import type { NodeFailure, NodeWatch, PageResponse } from '../../../io/messages/link.js';
import type { Connection } from '../../connection/connection.js';
import type { NodeState } from '../../connection/nodes/node-state.js';
import { FeederHealth } from './feeder-health.js';
import { SharedPoll } from './shared-poll.js';
import type { NotifyWatch, Subscription } from './subscription.js';
import { POLL_WAIT_MS, type WatchPart, type WatchPlan } from './watch-part.js';

/**
 * Limits the calls that starting watches have in flight to one node. `Window` calls the size of a
 * call `bytes`, but here the size is the number of keys that the call may scan. The limit is a
 * fraction of what a replica will queue, so that other clients can still scan.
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
   * Caches recent STALE responses, which mean that the replica has discarded the requested
   * position. After the node restarts, all watches of a group request the same lost position, and
   * one call is enough to find that out.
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
   * Fetches a part's next page without waiting for changes, once `#window` admits the call. Returns
   * 'join' instead if the part can join a watch group. The caller should then `subscribe`, because
   * a group catches up all its new parts in one pass.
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
    let endWait!: () => void;
    const waitEnded = new Promise<void>((resolve) => void (endWait = resolve));
    const arrivedMs = connection.nowMs();
    const keysToScan = willScan ? request.limit : 0;
    // The ticket is this call's place in the window's queue. It is 'outside' until `enter`. The
    // wait ends when the window admits or refuses the call, or when the signal fires.
    const ticket: WindowTicket = {
      state: 'outside',
      bytes: keysToScan,
      arrivedMs,
      deadlineMs: Infinity,
      start: endWait,
      refuse: endWait,
    };
    signal.addEventListener('abort', endWait);
    this.#window.enter(ticket, arrivedMs);
    try {
      await waitEnded;
      if (signal.aborted) return CANCELLED;
      return this.#canJoin(plan, part) ? 'join' : await this.#fetchPage(request, cursor, signal);
    } finally {
      signal.removeEventListener('abort', endWait);
      this.#window.leave(ticket, connection.nowMs());
    }
  }

  /**
   * Whether a starting part can join a running group. It must have finished its scan, and must not
   * be limited to small pages (`pageSize`).
   */
  #canJoin(plan: WatchPlan, { mode, cursor, pageSize }: WatchPart): boolean {
    if (mode !== 'starting' || cursor.scan !== undefined || pageSize !== undefined) return false;
    return this.#polls.get(buildGroupName(plan))?.canContinue(cursor) === true;
  }

  async #fetchPage(
    request: NodeWatch,
    cursor: WatchCursor,
    signal: CallSignal,
  ): Promise<PageResponse> {
    const { connection, node } = this;
    const link = connection.longPolls.getLink(node);
    // A new watch has no position yet, so it cannot get STALE.
    if (cursor.positions.size === 0) return link.fetchPage(request, signal);
    if (connection.nowMs() >= this.#staleUntilMs) {
      this.#staleResponses.clear();
      this.#staleUntilMs = connection.nowMs() + POLL_WAIT_MS;
    }
    const nodePosition = cursor.positions.get(hashNodeId(node.name));
    const cacheKey = `${nodePosition?.epoch} ${nodePosition?.position} ${toKeyString(cursor.partitions)}`;
    const response = this.#staleResponses.get(cacheKey) ?? (await link.fetchPage(request, signal));
    if (response.kind === 'failure' && response.code === 'STALE')
      this.#staleResponses.set(cacheKey, response);
    return response;
  }
}

/** Returns the name of a watch's group. Watches with the same name can share a poll. */
function buildGroupName({ clusterId, level, keysOnly }: WatchPlan): string {
  return `${clusterId} ${level} ${keysOnly}`;
}
