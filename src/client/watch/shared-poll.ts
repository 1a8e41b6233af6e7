// The client side of a watch group: the watches of one connection that have caught up on the same
// replica (their feeder) and share one long poll. Each subscribes with a part, the subset of its
// partitions that this feeder serves. A position is an offset in the feeder's list of recently
// changed keys.

import { NO_BYTES } from '../../core/bytes.js';
import { Cancellation } from '../../core/cancellation.js';
import { allPartitions, hasPartition, isSubset } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hash32 } from '../../core/records/hash.js';
import { nameOfKey, RangeTable } from '../../core/watch/range-table.js';
import {
  decodeResumeToken,
  nodeHashOf,
  type BufferPosition,
  type Cursor,
} from '../../core/watch/resume-token.js';
import type {
  GroupPage,
  GroupUpdate,
  NodeGroupPoll,
  NodePage,
  PageAnswer,
  Welcome,
} from '../../io/messages/link.js';
import { nextTurn } from '../../io/ports/timers.js';
import { verifiedPage, type ScannedRecord } from '../bulk/scan.js';
import type { Connection } from '../connection.js';
import type { NodeState } from '../routing/node-state.js';
import type { FeederHealth } from './feeder-health.js';
import { Subscription, type Exit, type GroupProgress, type NotifyWatch } from './subscription.js';
import {
  HUNG_MS,
  PAGE_SIZE,
  replicasOf,
  WAIT_MS,
  type WatchPart,
  type WatchPlan,
} from './watch-part.js';

/**
 * Limits the ranges that one poll adds. This keeps it well below the message size limit, even with
 * the longest keys.
 */
const ADDED_PER_POLL = 256;
/**
 * Idle watches are notified of progress in batches of this size per event loop turn, so that
 * changes need not wait for all of them.
 */
const NOTIFIED_PER_TURN = 32;
const ALONE: Exit = { mode: 'alone' };
const START_AGAIN: Exit = { mode: 'starting' };

/**
 * Sends one poll after another, and distributes the returned records to the subscriptions. It
 * handles only the normal case. After any problem, a part leaves the group with its own cursor, and
 * `next-page.ts` continues from there. See coordinator/watch/README.md.
 */
export class SharedPoll {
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
  /** The membership changes that the next poll sends to the feeder. */
  readonly #toAdd = new Set<Subscription>();
  readonly #toRemove: number[] = [];
  readonly #ended = new Cancellation();
  #nextId = 0;
  /** The position that the group has reached. */
  #position = 0;
  /** The cursor of the last page. It covers the partitions of all subscriptions. */
  #served: Cursor | undefined;
  /**
   * Whether the last page ended before `#position`, because new subscriptions had more than a page
   * to catch up on.
   */
  #hasFallenShort = false;
  /** The poll in flight, if it may wait on the feeder and has not been interrupted. */
  #waiting: GroupUpdate | undefined;
  /** When idle watches are next notified of progress. */
  #notifyAtMs: number;

  /** All subscriptions have the cluster, level and `keysOnly` of `plan`. */
  constructor(
    private readonly connection: Connection,
    private readonly feeder: NodeState,
    private readonly health: FeederHealth,
    private readonly plan: WatchPlan,
  ) {
    this.#id = connection.randomId();
    this.#feederHash = nodeHashOf(feeder.name);
    this.#notifyAtMs = connection.nowMs() + WAIT_MS;
    void this.#run();
  }

  /** A group ends with its last subscription. */
  get hasEnded(): boolean {
    return this.#ended.aborted;
  }

  /** Whether the last poll has shown that the feeder serves the partitions and the epoch of `cursor`. */
  canContinue({ partitions, positions }: Cursor): boolean {
    const served = this.#served;
    return (
      served !== undefined &&
      !this.hasEnded &&
      isSubset(partitions, served.partitions) &&
      positions.get(this.#feederHash)?.epoch === served.positions.get(this.#feederHash)?.epoch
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
    if (!this.#toAdd.delete(subscription)) {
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
    if (this.#waiting === undefined) return;
    const request = this.#requestOf(
      { ...this.#waiting, added: [], removed: [], interrupt: true },
      0,
    );
    this.#waiting = undefined;
    void this.connection.watchLinks.to(this.feeder).page(request);
  }

  async #run(): Promise<void> {
    await nextTurn(this.connection.timers);
    for (let sequence = 1; !this.hasEnded; sequence++) {
      // Watches with a backlog get at most every other poll, so that they cannot starve the rest.
      const added = this.#hasFallenShort ? [] : [...this.#toAdd].slice(0, ADDED_PER_POLL);
      const answer = await this.#poll(this.#prepareUpdate(sequence, added));
      if (answer.kind === 'failure') return this.#dissolve(answer.code);
      this.health.notePage();
      this.#accept(answer, sequence, added);
      if (this.connection.nowMs() >= this.#notifyAtMs) void this.#notifyAll();
    }
  }

  #prepareUpdate(sequence: number, added: readonly Subscription[]): GroupUpdate {
    for (const subscription of added) {
      subscription.addedIn = sequence;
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
  async #poll(update: GroupUpdate): Promise<PageAnswer> {
    const { connection, feeder, health } = this;
    const giveUpAtMs = connection.nowMs() + HUNG_MS;
    const mayLeave = (): boolean =>
      health.noteLag() &&
      [...this.#subscriptions].some(({ part }) => health.hasSuccessor(part.cursor));
    for (let retries = 0; ; retries++) {
      // The first poll creates the group. Until then an interrupt would be lost.
      const isFirst = update.sequence === 1;
      const mayWait = !isFirst && this.#toAdd.size === 0;
      const waitMs = mayWait ? Math.max(Math.ceil(this.#notifyAtMs - connection.nowMs()), 0) : 0;
      this.#waiting = mayWait ? update : undefined;
      const answer = await connection.lagging.hold(
        feeder,
        this.plan.gte,
        this.#ended,
        mayLeave,
        (signal) => connection.watchLinks.to(feeder).page(this.#requestOf(update, waitMs), signal),
      );
      this.#waiting = undefined;
      const isOverloaded = answer.kind === 'failure' && answer.code === 'OVERLOADED';
      if (!isOverloaded || isFirst || connection.nowMs() >= giveUpAtMs) return answer;
      await connection.pause(connection.backoffMs(retries), connection.leaving);
    }
  }

  #requestOf(group: GroupUpdate, waitMs: number): NodeGroupPoll {
    return {
      kind: 'group-poll',
      group,
      waitMs,
      level: this.plan.level,
      keysOnly: this.plan.keysOnly,
      timeoutMs: HUNG_MS,
      limit: PAGE_SIZE,
      gte: NO_BYTES,
      lt: NO_BYTES,
      token: NO_BYTES,
      reverse: false,
      zone: '',
      traceparent: NO_BYTES,
    };
  }

  /** Verifies a page, distributes its records, and advances the group's progress. */
  #accept(answer: NodePage, sequence: number, added: readonly Subscription[]): void {
    const { group, token, resolvedMs = 0 } = answer;
    const page = verifiedPage(answer, this.plan.keysOnly);
    const cursor = decodeResumeToken(
      { clusterId: this.plan.clusterId, gte: NO_BYTES, lt: NO_BYTES },
      token,
    );
    const reached = cursor?.positions.get(this.#feederHash)?.position;
    if (
      !('records' in page) ||
      !cursor ||
      reached === undefined ||
      group?.positions.length !== page.records.length
    )
      return this.#dissolve('RECORD_CORRUPT');

    // Subscriptions that do not receive this page must leave before the progress moves past it.
    for (const one of added) if (group.refused.includes(one.id)) one.leave(ALONE);
    this.#distribute(page.records, group, sequence);
    this.progress = {
      sequence,
      positions: cursor.positions,
      // Cap the timestamp, because one from a clock that is ahead would cover writes that have not
      // happened yet.
      resolvedMs: Math.min(resolvedMs, Math.floor(this.connection.wallMs())),
      replicas: this.#replicas(),
      parts: new Map(),
    };

    this.#served = cursor;
    this.#hasFallenShort = reached < this.#position;
    this.#position = Math.max(this.#position, reached);

    // The page stopped at a key whose range is busy or unreadable. The watches of that key must not
    // hold up the others.
    if (group.stoppedAt.length > 0) this.#forEachWith(group.stoppedAt, (one) => one.leave(ALONE));
    for (const one of added) {
      // Only a newly added range may be behind its group, so one that is still behind must rejoin.
      if (this.#hasFallenShort && one.start.position < this.#position) one.leave(START_AGAIN);
      else if (!one.hasResolved) one.notify('changed');
    }
  }

  /**
   * Lists the replicas whose positions are kept. The feeder is always included, even if this
   * connection's member list is out of date.
   */
  #replicas(): GroupProgress['replicas'] {
    const hash = this.#feederHash;
    const others = replicasOf(this.connection.map.welcome as Welcome).filter(
      (one) => one.hash !== hash,
    );
    return [...others, { id: this.feeder.name, hash, partitions: allPartitions() }];
  }

  #distribute(records: readonly ScannedRecord[], { positions }: GroupPage, sequence: number): void {
    const receivers = new Set<Subscription>();
    for (const [i, record] of records.entries()) {
      const position = positions[i] as number;
      this.#forEachWith(record.key, (one) => {
        // Records before the group's position are only for the subscriptions that this poll added.
        const isBehindGroup = position < this.#position && one.addedIn < sequence;
        if (isBehindGroup || position < one.start.position) return;
        // A consumer that has not taken its last page leaves and continues at its own pace, so that
        // records do not pile up.
        if (one.records.length > 0 && !receivers.has(one)) return one.leave(ALONE);
        one.records.push(record);
        receivers.add(one);
      });
    }
    for (const one of receivers) one.notify('changed');
  }

  #forEachWith(key: Uint8Array, visit: (subscription: Subscription) => void): void {
    const partition = partitionOf(hash32(key));
    this.#table.forEachWith(nameOfKey(key), (one) => {
      if (hasPartition(one.partitions, partition)) visit(one);
    });
  }

  async #notifyAll(): Promise<void> {
    this.#notifyAtMs = this.connection.nowMs() + WAIT_MS;
    let count = 0;
    for (const subscription of this.#subscriptions) {
      subscription.notify('progressed');
      if (++count % NOTIFIED_PER_TURN === 0) await nextTurn(this.connection.timers);
    }
  }

  /** Makes all subscriptions leave after a failed poll. */
  #dissolve(code: string): void {
    // STALE means that the feeder is healthy and has only lost the group.
    const exit: Exit =
      code === 'STALE'
        ? START_AGAIN
        : { mode: 'starting', feeder: undefined, failures: new Map([[this.feeder.name, 1]]) };
    // The ranges that this poll added may have made it fail, and would do so again in the next group.
    const failed = this.progress.sequence + 1;
    for (const one of this.#subscriptions) one.leave(one.addedIn === failed ? ALONE : exit);
  }
}
