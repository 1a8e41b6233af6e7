// The long poll of a watch group. The feeder remembers the group's key ranges, so a poll lists only
// the ranges that were added or removed.
//
// Each watch part in the group has a *subscription*, which stands for its key range. A *position*
// is an index in a replica's change buffer, and a *cursor* holds a set of partitions with one
// position per replica.

import { NO_BYTES } from '../../../core/bytes.js';
import { Cancellation } from '../../../core/cancellation.js';
import { hasKeyGroups } from '../../../core/cluster/cluster-id.js';
import { hashKey } from '../../../core/cluster/key-groups.js';
import { allPartitions, hasPartition, isSubset } from '../../../core/cluster/partition-set.js';
import { partitionOf } from '../../../core/cluster/placement.js';
import { toKeyString, RangeTable } from '../../../core/watch/range-table.js';
import {
  decodeResumeToken,
  hashNodeId,
  type BufferPosition,
  type WatchCursor,
} from '../../../core/watch/resume-token.js';
import type {
  GroupPage,
  GroupUpdate,
  NodeGroupPoll,
  NodePage,
  PageResponse,
  Welcome,
} from '../../../io/messages/link.js';
import { nextTurn } from '../../../io/ports/timers.js';
import { verifyPage, type ScannedRecord } from '../bulk/scan.js';
import type { Connection } from '../../connection/connection.js';
import type { NodeState } from '../../connection/nodes/node-state.js';
import type { FeederHealth } from './feeder-health.js';
import {
  Subscription,
  type GroupExit,
  type GroupProgress,
  type NotifyWatch,
} from './subscription.js';
import {
  POLL_TIMEOUT_MS,
  WATCH_PAGE_SIZE,
  listWatchReplicas,
  POLL_WAIT_MS,
  type WatchPart,
  type WatchPlan,
} from './watch-part.js';

/**
 * Limits the ranges that one poll adds. This keeps it well below the message size limit, even with
 * the longest keys.
 */
const MAX_ADDED_PER_POLL = 256;
/**
 * Idle watches are notified of progress in batches of this size per event loop turn, so that
 * changes need not wait for all of them.
 */
const NOTIFIED_PER_TURN = 32;
/** A part that leaves the group with this exit makes its own long polls. */
const POLL_ALONE: GroupExit = { mode: 'alone' };
/**
 * A part that leaves the group with this exit catches up with calls of its own, and may then join a
 * group again.
 */
const CATCH_UP_ALONE: GroupExit = { mode: 'starting' };

/**
 * Sends one poll after another, and distributes the returned records to the subscriptions. It
 * handles only the normal case. After any problem, a part leaves the group with its own cursor, and
 * `next-page.ts` continues from there. See coordinator/watch/README.md.
 */
export class SharedPoll {
  /** How far the last poll got. Subscriptions read it when their watches take a page. */
  progress: GroupProgress = {
    sequence: 0,
    positions: new Map(),
    resolvedMs: 0,
    replicas: [],
    parts: new Map(),
  };
  readonly #id: string;
  readonly #feederHash: number;
  readonly #subscriptions = new Set<Subscription>();
  /** The subscriptions that have been sent to the feeder. */
  readonly #table = new RangeTable<Subscription>();
  /**
   * The subscriptions that the next poll adds on the feeder, and the ids of those that it removes.
   */
  readonly #toAdd = new Set<Subscription>();
  readonly #toRemove: number[] = [];
  readonly #ended = new Cancellation();
  #nextId = 0;
  /** The position in the feeder's change buffer that the group has reached. */
  #position = 0;
  /** The cursor of the last page. It includes the partitions of all subscriptions. */
  #lastCursor: WatchCursor | undefined;
  /**
   * Whether the last page ended before `#position`, because new subscriptions needed more than a
   * page of older changes.
   */
  #isCatchingUp = false;
  /** The poll in flight, if it may wait on the feeder and has not been interrupted. */
  #interruptiblePoll: GroupUpdate | undefined;
  /** When idle watches are next notified of progress. */
  #notifyAtMs: number;

  /**
   * `plan` holds the options of one watch. All subscriptions share its cluster, level and
   * `keysOnly`. `health` tracks for how long the feeder has lagged without sending a page.
   */
  constructor(
    private readonly connection: Connection,
    private readonly feeder: NodeState,
    private readonly health: FeederHealth,
    private readonly plan: WatchPlan,
  ) {
    this.#id = connection.randomId();
    this.#feederHash = hashNodeId(feeder.name);
    this.#notifyAtMs = connection.nowMs() + POLL_WAIT_MS;
    void this.#run();
  }

  /** A group ends with its last subscription. */
  get hasEnded(): boolean {
    return this.#ended.aborted;
  }

  /**
   * Whether the last poll has shown that the feeder serves the partitions and the epoch of
   * `cursor`.
   */
  canContinue({ partitions, positions }: WatchCursor): boolean {
    const lastCursor = this.#lastCursor;
    return (
      lastCursor !== undefined &&
      !this.hasEnded &&
      isSubset(partitions, lastCursor.partitions) &&
      positions.get(this.#feederHash)?.epoch === lastCursor.positions.get(this.#feederHash)?.epoch
    );
  }

  /** `start` is the position of `part` on the feeder. */
  add(plan: WatchPlan, part: WatchPart, start: BufferPosition, notify: NotifyWatch): Subscription {
    const subscription = new Subscription(this, this.#nextId++, plan, part, start, notify);
    this.#subscriptions.add(subscription);
    this.#toAdd.add(subscription);
    this.#interrupt();
    return subscription;
  }

  remove(subscription: Subscription): void {
    if (!this.#subscriptions.delete(subscription)) return;
    const wasUnsent = this.#toAdd.delete(subscription);
    if (!wasUnsent) {
      this.#table.delete(subscription);
      this.#toRemove.push(subscription.id);
    }
    if (this.#subscriptions.size === 0) this.#ended.abort();
  }

  /**
   * Asks the feeder to respond to the poll in flight now. Canceling the poll would discard its
   * reads, so a steady stream of new watches could starve the others. If this call fails, the poll
   * simply waits until its time is up.
   */
  #interrupt(): void {
    if (this.#interruptiblePoll === undefined) return;
    const request = this.#buildRequest(
      { ...this.#interruptiblePoll, added: [], removed: [], interrupt: true },
      /* waitMs */ 0,
    );
    this.#interruptiblePoll = undefined;
    void this.connection.longPolls.getLink(this.feeder).fetchPage(request);
  }

  async #run(): Promise<void> {
    await nextTurn(this.connection.timers);
    for (let sequence = 1; !this.hasEnded; sequence++) {
      // After a poll that was spent on the older changes of new subscriptions, the next poll adds
      // none. New subscriptions thus get at most every other poll, and cannot starve the rest.
      const added = this.#isCatchingUp ? [] : [...this.#toAdd].slice(0, MAX_ADDED_PER_POLL);
      const response = await this.#poll(this.#prepareUpdate(sequence, added));
      if (response.kind === 'failure') return this.#dissolve(response.code);
      this.health.recordPage();
      this.#handlePage(response, sequence, added);
      if (this.connection.nowMs() >= this.#notifyAtMs) void this.#notifyAll();
    }
  }

  #prepareUpdate(sequence: number, added: readonly Subscription[]): GroupUpdate {
    for (const subscription of added) {
      subscription.addedInPoll = sequence;
      this.#toAdd.delete(subscription);
      this.#table.add(subscription);
    }
    return {
      id: this.#id,
      sequence,
      position: this.#position,
      added: added.map(({ id, plan: { gte, lt }, partitions, start }) => ({
        id,
        gte,
        lt,
        partitions,
        ...start,
      })),
      removed: this.#toRemove.splice(0),
      interrupt: false,
    };
  }

  /**
   * Sends a poll. After OVERLOADED it retries for a while, because a separate call for each watch
   * would cause even more load.
   */
  async #poll(update: GroupUpdate): Promise<PageResponse> {
    const { connection, feeder, health } = this;
    const giveUpAtMs = connection.nowMs() + POLL_TIMEOUT_MS;
    // `LongPolls.run` calls this while the feeder lags, and abandons the poll if it returns true.
    const recordLagAndMayAbandon = (): boolean => {
      const hasStoppedSendingPages = health.recordLag();
      if (!hasStoppedSendingPages) return false;
      // Abandoning helps only if another node could take over a subscription.
      return [...this.#subscriptions].some(({ part }) => health.hasSuccessor(part.cursor));
    };
    for (let retries = 0; ; retries++) {
      // The first poll must not wait. It creates the group on the feeder, so an interrupt that
      // arrived before it would be lost.
      const isFirst = update.sequence === 1;
      const mayWait = !isFirst && this.#toAdd.size === 0;
      // The feeder holds the poll until idle watches are next due to be notified.
      const waitMs = mayWait ? Math.max(Math.ceil(this.#notifyAtMs - connection.nowMs()), 0) : 0;
      this.#interruptiblePoll = mayWait ? update : undefined;
      const response = await connection.longPolls.run(
        feeder,
        this.plan.gte,
        this.#ended,
        recordLagAndMayAbandon,
        (signal) =>
          connection.longPolls
            .getLink(feeder)
            .fetchPage(this.#buildRequest(update, waitMs), signal),
      );
      this.#interruptiblePoll = undefined;
      const isOverloaded = response.kind === 'failure' && response.code === 'OVERLOADED';
      if (!isOverloaded || isFirst || connection.nowMs() >= giveUpAtMs) return response;
      await connection.pause(connection.backoffMs(retries), connection.closingSignal);
    }
  }

  #buildRequest(group: GroupUpdate, waitMs: number): NodeGroupPoll {
    return {
      kind: 'group-poll',
      group,
      waitMs,
      level: this.plan.level,
      keysOnly: this.plan.keysOnly,
      timeoutMs: POLL_TIMEOUT_MS,
      limit: WATCH_PAGE_SIZE,
      zone: '',
      traceparent: NO_BYTES,
    };
  }

  #handlePage(response: NodePage, sequence: number, added: readonly Subscription[]): void {
    const { group, token, resolvedMs = 0 } = response;
    const page = verifyPage(response, this.plan.keysOnly);
    // A group has no single key range, so its token is decoded with empty bounds.
    const cursor = decodeResumeToken(
      { clusterId: this.plan.clusterId, gte: NO_BYTES, lt: NO_BYTES },
      token,
    );
    const reachedPosition = cursor?.positions.get(this.#feederHash)?.position;
    if (
      !('records' in page) ||
      !cursor ||
      reachedPosition === undefined ||
      group?.positions.length !== page.records.length
    )
      return this.#dissolve('RECORD_CORRUPT');

    // Subscriptions that do not receive this page must leave before the progress moves past it.
    for (const subscription of added)
      if (group.refused.includes(subscription.id)) subscription.leave(POLL_ALONE);
    this.#distribute(page.records, group, sequence);
    this.progress = {
      sequence,
      positions: cursor.positions,
      // All acknowledged writes before this time have been delivered. Cap it at the local time: if
      // the feeder's clock is ahead, the time would include writes that have not happened yet.
      resolvedMs: Math.min(resolvedMs, Math.floor(this.connection.wallMs())),
      replicas: this.#listReplicas(),
      // A cache that the subscriptions fill.
      parts: new Map(),
    };

    this.#lastCursor = cursor;
    this.#isCatchingUp = reachedPosition < this.#position;
    this.#position = Math.max(this.#position, reachedPosition);

    // `stoppedAt` is the first key that did not fit into the page or could not be read. The watches
    // of that key must not hold up the others.
    if (group.stoppedAt.length > 0)
      this.#forEachSubscriptionOf(group.stoppedAt, (subscription) =>
        subscription.leave(POLL_ALONE),
      );
    for (const subscription of added) {
      // The feeder serves changes from before the group's position only in the poll that adds a
      // range. A range that needed more than that page must leave and catch up by itself.
      if (this.#isCatchingUp && subscription.start.position < this.#position)
        subscription.leave(CATCH_UP_ALONE);
      // A new watch is still waiting for its first `resolvedMs`, so wake it even without records.
      else if (!subscription.hasResolved) subscription.notify('changed');
    }
  }

  /**
   * Lists the replicas for which a part's cursor keeps a position. The feeder is always included,
   * even if this connection's member list is out of date.
   */
  #listReplicas(): GroupProgress['replicas'] {
    const hash = this.#feederHash;
    const others = listWatchReplicas(this.connection.map.welcome as Welcome).filter(
      (replica) => replica.hash !== hash,
    );
    return [...others, { id: this.feeder.name, hash, partitions: allPartitions() }];
  }

  #distribute(records: readonly ScannedRecord[], { positions }: GroupPage, sequence: number): void {
    const receivers = new Set<Subscription>();
    for (const [i, record] of records.entries()) {
      const position = positions[i] as number;
      this.#forEachSubscriptionOf(record.key, (subscription) => {
        // Records before the group's position are only for the subscriptions that this poll added.
        const isBehindGroup = position < this.#position && subscription.addedInPoll < sequence;
        if (isBehindGroup || position < subscription.start.position) return;
        // A consumer that has not taken its last page leaves and continues at its own pace, so that
        // records do not pile up.
        if (subscription.records.length > 0 && !receivers.has(subscription))
          return subscription.leave(POLL_ALONE);
        subscription.records.push(record);
        receivers.add(subscription);
      });
    }
    for (const subscription of receivers) subscription.notify('changed');
  }

  #forEachSubscriptionOf(key: Uint8Array, visit: (subscription: Subscription) => void): void {
    const partition = partitionOf(hashKey(key, hasKeyGroups(this.plan.clusterId)));
    this.#table.forEachContaining(toKeyString(key), (subscription) => {
      if (hasPartition(subscription.partitions, partition)) visit(subscription);
    });
  }

  async #notifyAll(): Promise<void> {
    this.#notifyAtMs = this.connection.nowMs() + POLL_WAIT_MS;
    let count = 0;
    for (const subscription of this.#subscriptions) {
      subscription.notify('progressed');
      if (++count % NOTIFIED_PER_TURN === 0) await nextTurn(this.connection.timers);
    }
  }

  /** Makes all subscriptions leave after a failed poll. */
  #dissolve(code: string): void {
    // STALE means that the feeder is healthy and has only lost the group. After any other error,
    // each part counts one failure against the feeder, and chooses its feeder again.
    const exit: GroupExit =
      code === 'STALE'
        ? CATCH_UP_ALONE
        : { mode: 'starting', feeder: undefined, failures: new Map([[this.feeder.name, 1]]) };
    // The ranges that this poll added may have caused the failure, and would make the next group
    // fail too. So their parts poll alone.
    const failedSequence = this.progress.sequence + 1;
    for (const subscription of this.#subscriptions)
      subscription.leave(subscription.addedInPoll === failedSequence ? POLL_ALONE : exit);
  }
}
