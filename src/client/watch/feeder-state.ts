import type { CallSignal } from '../../core/cancellation.js';
import { Window, type Ticket } from '../../core/load/window.js';
import { nameOfKey } from '../../core/watch/range-table.js';
import { nodeHashOf, type Cursor } from '../../core/watch/resume-token.js';
import type { NodeFailure, NodeWatch, PageAnswer } from '../../io/messages/link.js';
import type { Connection } from '../connection.js';
import type { NodeState } from '../routing/node-state.js';
import { FeederHealth } from './feeder-health.js';
import { SharedPoll } from './shared-poll.js';
import type { NotifyWatch, Subscription } from './subscription.js';
import { WAIT_MS, type WatchPart, type WatchPlan } from './watch-part.js';

/**
 * The calls of starting watches in flight to one node. In place of bytes, the window counts the keys
 * that they may scan: a fraction of what a replica lets wait, so that other clients can still scan.
 */
const START_WINDOW = { calls: 64, bytes: 4_096 };
const CANCELLED: NodeFailure = {
  kind: 'failure',
  code: 'CANCELLED',
  outcome: 'none',
  message: 'the call was cancelled',
};

/** What the watches of one connection share on one node. */
export class FeederState {
  /** Breaks ties between nodes, so that the watches of a connection gather on few of them. */
  readonly rank: number;
  readonly health: FeederHealth;
  readonly #polls = new Map<string, SharedPoll>();
  readonly #window = new Window(START_WINDOW);
  /** Recent STALE answers. After a restart, all watches of a group ask for the same position. */
  readonly #stale = new Map<string, NodeFailure>();
  #staleUntilMs = 0;

  constructor(
    private readonly connection: Connection,
    private readonly node: NodeState,
  ) {
    this.rank = connection.anyHash();
    this.health = new FeederHealth(connection, node);
  }

  /** Undefined if the part has no position here, because another node has taken the address. */
  subscribe(plan: WatchPlan, part: WatchPart, notify: NotifyWatch): Subscription | undefined {
    const start = part.cursor.positions.get(nodeHashOf(this.node.name));
    if (start === undefined) return undefined;
    const name = groupNameOf(plan);
    let poll = this.#polls.get(name);
    if (poll === undefined || poll.hasEnded) {
      poll = new SharedPoll(this.connection, this.node, this.health, plan);
      this.#polls.set(name, poll);
    }
    return poll.add(plan, part, start, notify);
  }

  /**
   * Sends a call that does not wait for changes, once the window has room for it. If by then the part
   * can join a group, no call is made: the group finds what all its new parts have missed in one pass.
   */
  async askInTurn(
    plan: WatchPlan,
    part: WatchPart,
    request: NodeWatch,
    signal: CallSignal,
  ): Promise<PageAnswer | 'join'> {
    if (this.#canJoin(plan, part)) return 'join';
    const { connection } = this;
    const { cursor } = part;
    const scans = cursor.scan !== undefined || (cursor.positions.size === 0 && !request.fromNow);
    let start!: () => void;
    const started = new Promise<void>((resolve) => void (start = resolve));
    const arrivedMs = connection.nowMs();
    const bytes = scans ? request.limit : 0;
    const ticket: Ticket = {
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
      return this.#canJoin(plan, part) ? 'join' : await this.#ask(request, cursor, signal);
    } finally {
      signal.removeEventListener('abort', start);
      this.#window.leave(ticket, connection.nowMs());
    }
  }

  #canJoin(plan: WatchPlan, { mode, cursor }: WatchPart): boolean {
    if (mode !== 'starting' || cursor.scan !== undefined) return false;
    return this.#polls.get(groupNameOf(plan))?.canContinue(cursor) === true;
  }

  async #ask(request: NodeWatch, cursor: Cursor, signal: CallSignal): Promise<PageAnswer> {
    const { connection, node } = this;
    const link = connection.watchLinks.to(node);
    if (cursor.positions.size === 0) return link.page(request, signal);
    if (connection.nowMs() >= this.#staleUntilMs) {
      this.#stale.clear();
      this.#staleUntilMs = connection.nowMs() + WAIT_MS;
    }
    const own = cursor.positions.get(nodeHashOf(node.name));
    const name = `${own?.epoch} ${own?.position} ${nameOfKey(cursor.partitions)}`;
    const answer = this.#stale.get(name) ?? (await link.page(request, signal));
    if (answer.kind === 'failure' && answer.code === 'STALE') this.#stale.set(name, answer);
    return answer;
  }
}

/** Watches can share a poll if this name is the same. */
function groupNameOf({ clusterId, level, keysOnly }: WatchPlan): string {
  return `${clusterId} ${level} ${keysOnly}`;
}
