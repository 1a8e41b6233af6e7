// Serves watches from this node, which is then called their "feeder". Clients long-poll for pages
// of changes. The feeder finds the changed keys in the local replica's in-memory change buffer,
// reads their newest records, and returns them with a resume token.
//
// - A "position" is an index into a change buffer. It is valid within one "epoch", which ends on a
//   restart, a failed sync or data loss.
// - The "resolved timestamp" is a time before which all writes acknowledged at QUORUM have been
//   delivered. Anti-entropy comparisons with other replicas prove it, and also yield the positions
//   at which those replicas can take over the watch.
// - A "watch group" is a set of watches of one client connection that share a single poll.

import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import {
  hasPartition,
  isSubset,
  overlap,
  sharedPartitions,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { replicaGroups, type ReplicaGroup } from '../../core/cluster/replica-groups.js';
import { KvError } from '../../core/errors.js';
import { majority } from '../../core/quorums/consistency.js';
import { hash32 } from '../../core/records/hash.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { encodeTurn } from '../../core/watch/lock-ticket.js';
import { nameOfKey } from '../../core/watch/range-table.js';
import {
  encodeResumeToken,
  laterPosition,
  nodeHashOf,
  type BufferPosition,
  type Cursor,
} from '../../core/watch/resume-token.js';
import type {
  GroupRange,
  NodeGroupPoll,
  NodeLockWait,
  NodePage,
  NodeWatch,
  PageAnswer,
} from '../../io/messages/link.js';
import type { Context } from '../context.js';
import type { RouteTable } from '../routes.js';
import { failureOf } from '../scan-operation.js';
import { changedKeys } from './changed-keys.js';
import { checkPoll, cursorOf } from './changes-request.js';
import { InitialScans } from './initial-scans.js';
import { KeyReads, type FilledPage } from './key-reads.js';
import { LockQueues } from './lock-queues.js';
import { PAGE_MS, PageReads, type WatchCall } from './page-reads.js';
import { StallCheck } from './stall-check.js';
import { WaitingCalls, type Woken } from './waiting-calls.js';
import { WatchGroups, type WatchGroup } from './watch-groups.js';
import { NO_SIZES } from '../../core/record-sizes.js';

const MAX_CALLS = 10_000;
/**
 * How often a waiting call checks that a majority is reachable, because a feeder that is cut off
 * sees no changes.
 */
const CHECK_MS = 1_000;

/** Data that is derived from one replica placement, and cached until the placement changes. */
interface Layout {
  readonly table: RouteTable;
  /** The partitions that this node stores. */
  readonly own: PartitionSet;
  /** Those partitions, grouped by the other replicas that store them. */
  readonly groups: readonly ReplicaGroup[];
  /** The hash of each node id, by which resume tokens identify nodes. */
  readonly hashes: ReadonlyMap<string, number>;
}

/**
 * Handles watch polls, watch group polls and lock waits. Between calls, the only state that it
 * keeps for a watch is its range in a watch group.
 */
export class Feeder {
  private readonly reads: KeyReads;
  readonly #locks: LockQueues | undefined;
  readonly #pages: PageReads;
  readonly #scans: InitialScans;
  readonly #stalls: StallCheck;
  readonly #watchGroups: WatchGroups;
  #known: Layout | undefined;
  #waiting: WaitingCalls | undefined;
  #calls = 0;
  #stopped: KvError | undefined;

  constructor(private readonly context: Context) {
    this.reads = new KeyReads(context);
    this.#pages = new PageReads(this.reads, context.clock, context.sizes ?? NO_SIZES);
    this.#scans = new InitialScans(context, this.reads);
    this.#stalls = new StallCheck(context, (error) => this.#waiting?.failAll(error));
    this.#watchGroups = new WatchGroups(context.timers);
    const { changes } = context;
    if (changes === undefined) return;
    this.#locks = new LockQueues(context, changes);
    changes.onChange = () => {
      if (this.#waiting?.epoch === changes.epoch) return this.#waiting?.changed();
      // The epoch has ended, so the positions of all waiting calls are invalid.
      this.#waiting?.failAll(this.#forgotten());
      this.#waiting = undefined;
    };
  }

  /** Handles one call. The options that `request` shares with scans must have been validated. */
  async page(
    request: NodeWatch | NodeGroupPoll | NodeLockWait,
    deadlineMs: number,
    signal?: CallSignal,
  ): Promise<PageAnswer> {
    try {
      if (++this.#calls > MAX_CALLS) {
        throw new KvError(
          'OVERLOADED',
          `${this.context.nodeId} has ${MAX_CALLS} watches, the limit`,
        );
      }
      if (request.kind === 'lock-wait') return await this.#turn(request, signal);
      return await this.#stalls.during(
        request.kind === 'watch'
          ? this.#page(request, deadlineMs, signal)
          : this.#poll(request, deadlineMs, signal),
      );
    } catch (error) {
      return failureOf(error);
    } finally {
      this.#calls--;
    }
  }

  /**
   * Returns the number of calls in flight, and the age of the resolved timestamp if there is one.
   * The poll of a watch group counts once for each of its ranges.
   */
  status(): { calls: number; resolvedAgeMs?: number } {
    const calls = this.#watchGroups.polled.reduce(
      (sum, { byId }) => sum + Math.max(byId.size - 1, 0),
      this.#calls,
    );
    const epoch = this.context.changes?.watched;
    if (epoch === undefined) return { calls };
    const nowMs = this.context.clock.monotonicMs();
    const ageMs = nowMs - epoch.comparisons.resolvedMs(this.#layout.groups, epoch.position, nowMs);
    return Number.isFinite(ageMs) ? { calls, resolvedAgeMs: Math.round(ageMs) } : { calls };
  }

  /** Fails all waiting calls immediately, so that their clients move to other nodes. */
  stop(reason: KvError): void {
    this.#stopped = reason;
    this.#waiting?.failAll(this.#stopped);
    this.#locks?.failAll(this.#stopped);
  }

  /**
   * Waits until it is the client's turn to try the lock whose key is `gte`. `token` is the client's
   * ticket in the lock's queue. This does not read the change buffer.
   */
  async #turn({ gte, token, waitMs }: NodeLockWait, signal?: CallSignal): Promise<NodePage> {
    const partition = partitionOf(hash32(gte));
    if (this.#locks === undefined || this.context.changes?.serves(partition) !== true)
      throw new KvError('UNAVAILABLE', `${this.context.nodeId} does not serve this lock`);
    this.#checkHealth(this.#layout.groups.filter((one) => hasPartition(one.partitions, partition)));
    const turn = await this.#locks.wait(gte, token, Math.min(waitMs, CHECK_MS), signal);
    return { kind: 'page', entries: [], token: encodeTurn(turn) };
  }

  /**
   * Builds the next page of a single watch. A new watch first scans the existing keys, unless it
   * sets `fromNow`.
   */
  async #page(
    request: NodeWatch,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): Promise<NodePage> {
    const { clock, nodeId } = this.context;
    const scope = { clusterId: this.context.clusterId, gte: request.gte, lt: request.lt };
    const { table, own: listed } = this.#layout;
    const cursor = cursorOf(scope, request, listed);
    const call = this.#admit(request, cursor.partitions, deadlineMs, signal);
    const { epoch, partitions } = call;

    const isFirst = cursor.positions.size === 0;
    const own = isFirst
      ? { epoch: epoch.id, position: epoch.position }
      : cursor.positions.get(this.#hashOf(nodeId));
    if (own?.epoch !== epoch.id || !epoch.covers(partitions, own.position)) throw this.#forgotten();
    this.#checkPosition(epoch, own.position);

    const reset = isFirst && !request.fromNow;
    let scan = reset ? { provesMs: clock.wallMs(), token: NO_BYTES } : cursor.scan;
    let provenMs = isFirst ? clock.wallMs() : 0;
    let woken: Woken | undefined;
    if (scan !== undefined) {
      // Only a scan at QUORUM finds every write that was acknowledged before it began, so only such
      // a scan proves a resolved timestamp.
      provenMs = request.level === 'QUORUM' ? scan.provesMs : 0;
      const token = await this.#scans.addPage(call, scan.token);
      scan = token.length === 0 ? undefined : { provesMs: provenMs, token };
    } else if (!isFirst) woken = await this.#wait(call, own.position, request.waitMs);

    // Changed keys are read after the scan. Otherwise an older version could follow a newer one.
    const from = woken?.from ?? own.position;
    this.#checkPosition(epoch, from);
    const { entries, reached, comparedMs } = await this.#read(call, table, () =>
      this.#pages.fill(call, from, woken?.shared),
    );
    const resolvedMs = scan === undefined ? Math.max(provenMs, comparedMs) : 0;
    const positions = this.#positionsAt(call, reached, cursor);
    const token = encodeResumeToken(scope, { partitions, positions, scan });
    return { kind: 'page', entries, token, reset, resolvedMs };
  }

  async #poll(request: NodeGroupPoll, deadlineMs: number, signal?: CallSignal): Promise<NodePage> {
    checkPoll(request);
    if (request.group.interrupt) return this.#interrupt(request);
    const group = this.#watchGroups.beginPoll(request, this.#watchedEpoch());
    try {
      const page = await this.#pageOfGroup(group, request, deadlineMs, signal);
      this.#watchGroups.endPoll(group);
      return page;
    } catch (error) {
      this.#watchGroups.drop(group);
      throw error;
    }
  }

  /**
   * Ends the wait of a group's current poll, so that the client can send a new one with added
   * ranges.
   */
  #interrupt(request: NodeGroupPoll): NodePage {
    const group = this.#watchGroups.find(request);
    if (group !== undefined && request.group.sequence >= group.sequence) {
      group.interruptedUpTo = request.group.sequence;
      this.#waiting?.interrupt(group);
    }
    return { kind: 'page', entries: [], token: NO_BYTES };
  }

  /** Adds the poll's new ranges to the group, waits for a change, and builds the group's page. */
  async #pageOfGroup(
    group: WatchGroup,
    request: NodeGroupPoll,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): Promise<NodePage> {
    const { table } = this.#layout;
    const { epoch } = group;
    if (!this.#canContinue(epoch, group)) throw this.#forgotten();
    const refused = [...(request.forbidden ?? [])];
    let from = group.position;
    for (const range of request.group.added) {
      if (
        range.epoch === epoch.id &&
        this.#canContinue(epoch, range) &&
        this.#watchGroups.add(group, range)
      )
        from = Math.min(from, range.position);
      else refused.push(range.id);
    }
    const call = { ...this.#admit(request, group.partitions, deadlineMs, signal), group };
    const mayWait = refused.length === 0 && group.sequence > group.interruptedUpTo;
    const woken = await this.#wait(call, from, mayWait ? Math.min(request.waitMs, CHECK_MS) : 0);
    this.#checkPosition(epoch, woken.from);
    const { entries, reached, comparedMs, positions, stoppedAt } = await this.#read(
      call,
      table,
      () => this.#pages.fillForGroup(call, woken.from, woken.shared),
    );
    const token = encodeResumeToken(
      { clusterId: this.context.clusterId, gte: NO_BYTES, lt: NO_BYTES },
      { partitions: call.partitions, positions: this.#positionsAt(call, reached) },
    );
    const resolvedMs = Number.isFinite(comparedMs) ? comparedMs : 0;
    return { kind: 'page', entries, token, resolvedMs, group: { positions, refused, stoppedAt } };
  }

  /** Whether this node has every change to these partitions since the position. */
  #canContinue(
    epoch: Epoch,
    { partitions, position }: Pick<GroupRange, 'partitions' | 'position'>,
  ): boolean {
    return (
      isSubset(partitions, this.#layout.own) &&
      epoch.remembers(position) &&
      epoch.covers(partitions, position)
    );
  }

  /**
   * Fills a page, and adds `comparedMs`, the resolved timestamp that anti-entropy comparisons prove
   * for it (-Infinity if there is none). `table` is the route table under which the call was
   * admitted.
   */
  async #read<Page extends FilledPage>(
    call: WatchCall,
    table: RouteTable,
    fill: () => Promise<Page>,
  ): Promise<Page & { comparedMs: number }> {
    const { clock } = this.context;
    const { epoch } = call;
    const head = epoch.position;
    const headAtMs = clock.monotonicMs();
    const page = await fill();
    const { reached } = page;
    if (epoch !== this.context.changes?.epoch) throw this.#forgotten();

    if (table !== this.#layout.table)
      throw new KvError('UNAVAILABLE', 'the member list has changed');
    // While a membership change copies data, an acknowledged write may be on a minority of the new
    // replicas.
    const sinceMs =
      table.placement.isSwitching === true
        ? -Infinity
        : epoch.comparisons.resolvedMs(
            call.groups,
            reached,
            reached === head ? headAtMs : -Infinity,
          );
    return { ...page, comparedMs: Math.floor(clock.wallMs() - (clock.monotonicMs() - sinceMs)) };
  }

  #watchedEpoch(): Epoch {
    const epoch = this.context.changes?.watch();
    if (epoch !== undefined) return epoch;
    throw new KvError(
      'UNAVAILABLE',
      `the replica of ${this.context.nodeId} does not serve, or takes no writes`,
    );
  }

  /**
   * Checks that this node can serve the partitions. It runs before the token's position is checked,
   * so that STALE tells the client that a new watch can begin here.
   */
  #admit(
    request: NodeWatch | NodeGroupPoll,
    partitions: PartitionSet,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): WatchCall {
    const groups = this.#layout.groups.filter((group) => overlap(group.partitions, partitions));
    const { changes } = this.context;
    const epoch = this.#watchedEpoch();
    for (let partition = 0; partition < PARTITIONS; partition++) {
      if (!hasPartition(partitions, partition) || changes?.serves(partition) === true) continue;
      throw new KvError(
        'UNAVAILABLE',
        `${this.context.nodeId} does not serve partition ${partition}`,
      );
    }
    this.#checkHealth(groups);
    const gte = nameOfKey(request.gte);
    const lt = nameOfKey(request.lt);
    return { gte, lt, partitions, request, deadlineMs, signal, groups, epoch, entries: [] };
  }

  /**
   * Throws if this node is stopping, has a faulty clock, or cannot reach a majority for one of the
   * groups.
   */
  #checkHealth(groups: readonly ReplicaGroup[]): void {
    const { clock, nodeId } = this.context;
    if (this.#stopped !== undefined) throw this.#stopped;
    // The feeder's clock gives the resolved timestamp, and decides which values have expired.
    if (this.context.quarantined())
      throw new KvError('QUARANTINED', `the clock of ${nodeId} is too far from its peers`);
    const nowMs = clock.monotonicMs();
    const away = this.#layout.table.members.filter((peer) => peer.obstacle(nowMs) !== undefined);
    for (const { others } of groups) {
      const missing = away.map((peer) => peer.nodeId).filter((id) => others.includes(id));
      if (others.length + 1 - missing.length >= majority(others.length + 1)) continue;
      throw new KvError(
        'NO_QUORUM',
        `a watch needs a majority, and ${nodeId} cannot reach ${missing.join(', ')}`,
      );
    }
  }

  #checkPosition(epoch: Epoch, position: number): void {
    if (epoch !== this.context.changes?.epoch || !epoch.remembers(position))
      throw this.#forgotten();
  }

  #forgotten(): KvError {
    return new KvError(
      'STALE',
      `${this.context.nodeId} cannot continue from this token; ask another node, or begin without it`,
    );
  }

  /**
   * Waits until a watched key changes or `waitMs` has passed, checking the node's health
   * periodically.
   */
  async #wait(call: WatchCall, position: number, waitMs: number): Promise<Woken> {
    const { clock, timers } = this.context;
    const { epoch } = call;
    const untilMs = Math.min(clock.monotonicMs() + waitMs, call.deadlineMs - PAGE_MS);
    for (let from = position; ;) {
      this.#waiting ??= new WaitingCalls(epoch, clock, timers, this.#watchGroups.ranges);
      const leftMs = Math.floor(untilMs - clock.monotonicMs());
      const woken = await this.#waiting.wait(call, from, Math.min(leftMs, CHECK_MS), call.signal);
      this.#checkHealth(call.groups);
      this.#checkPosition(epoch, woken.from);
      if (leftMs <= CHECK_MS) return woken;
      // Skip the entries of other keys, and stop waiting if any entry remains.
      from = changedKeys(epoch, woken.from, call, 0).end;
      if (from < epoch.position) return woken;
    }
  }

  /**
   * Returns, for each replica, the position from which it can continue the watch. A position in the
   * previous token stays valid.
   */
  #positionsAt({ epoch, groups }: WatchCall, reached: number, last?: Cursor): Cursor['positions'] {
    const positions = new Map<number, BufferPosition>();
    for (const { others } of groups) {
      for (const nodeId of others) {
        const node = this.#hashOf(nodeId);
        const position = laterPosition(
          last?.positions.get(node),
          epoch.comparisons.positionOf(nodeId, reached),
        );
        if (position !== undefined) positions.set(node, position);
      }
    }
    return positions.set(this.#hashOf(this.context.nodeId), { epoch: epoch.id, position: reached });
  }

  #hashOf(nodeId: string): number {
    return this.#layout.hashes.get(nodeId) as number;
  }

  get #layout(): Layout {
    const table = this.context.routes();
    if (this.#known?.table !== table) {
      const { placement } = table;
      this.#known = {
        table,
        own: sharedPartitions(placement, this.context.nodeId),
        groups: replicaGroups(placement, this.context.nodeId),
        hashes: new Map(placement.members.map(({ id }) => [id, nodeHashOf(id)])),
      };
    }
    return this.#known;
  }
}
