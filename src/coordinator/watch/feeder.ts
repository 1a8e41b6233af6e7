// Serves watches from this node, which is then called their "feeder". Clients long-poll for pages
// of changes, and the coordinator passes each poll to `Feeder.page`:
//
// 1. `#admit` checks that this node serves the partitions and can reach a majority.
// 2. The client's resume token gives its "position", an index into the local replica's in-memory
//    buffer of changed keys. A position is valid for one "epoch" of the buffer, which ends on a
//    restart, a failed sync or data loss. `epoch.position` is the buffer's current end.
// 3. A new watch scans the existing keys. Later polls wait for a change (`#wait`).
// 4. `#fillPage` reads the newest records of the changed keys. It also computes the "resolved
//    timestamp": all writes that were acknowledged at QUORUM before that time have been delivered.
// 5. `#computeResumePositions` provides the next token, with which other replicas can take over.
//
// Steps 4 and 5 rely on anti-entropy comparisons, which show how far this replica has caught up
// with the others. A "watch group" is a set of watches of one connection that share a single poll.

import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import {
  difference,
  hasPartition,
  isSubset,
  intersects,
  listPartitions,
  sharedPartitions,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { buildReplicaGroups, type ReplicaGroup } from '../../core/cluster/replica-groups.js';
import { KvError } from '../../core/errors.js';
import { majority } from '../../core/quorums/consistency.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { encodeTurn } from '../../core/watch/lock-ticket.js';
import { toKeyString } from '../../core/watch/range-table.js';
import {
  encodeResumeToken,
  laterPosition,
  hashNodeId,
  type BufferPosition,
  type WatchCursor,
} from '../../core/watch/resume-token.js';
import type {
  GroupRange,
  NodeGroupPoll,
  NodeLockWait,
  NodePage,
  NodeWatch,
  PageResponse,
} from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import type { RouteTable } from '../peers/routes.js';
import { toPageFailure } from '../scans/scan-operation.js';
import { findChangedKeys } from './changed-keys.js';
import { checkPoll, parseWatchCursor, requestedPartitionsOf } from './poll-validation.js';
import { InitialScans } from './initial-scans.js';
import { KeyReads, type FilledPage } from './key-reads.js';
import { LockQueues } from './lock-queues.js';
import { PAGE_RESERVE_MS, PageReads, type WatchCall } from './page-reads.js';
import { SilenceCheck } from './silence-check.js';
import { WaitingCalls, type WatchWakeup } from './waiting-calls.js';
import { WatchGroups, type WatchGroup } from './watch-groups.js';

/** The maximum number of polls and lock waits that are in flight on this node. */
const MAX_CALLS = 10_000;
/**
 * How often a waiting call checks that a majority is reachable, because a feeder that is cut off
 * sees no changes.
 */
const HEALTH_CHECK_INTERVAL_MS = 1_000;

/** Data that is derived from one replica placement, and cached until the placement changes. */
interface FeederTopology {
  readonly table: RouteTable;
  /** The partitions that this node stores. */
  readonly localPartitions: PartitionSet;
  /** The local partitions, in sets that have the same other replicas. Unrelated to watch groups. */
  readonly replicaGroups: readonly ReplicaGroup[];
  /** The hash of each node id, by which resume tokens identify nodes. */
  readonly nodeHashes: ReadonlyMap<string, number>;
}

/**
 * Handles the polls of watches and watch groups, and the polls of clients that wait for a lock.
 * Between calls, the only state that it keeps for a watch is its range in a watch group.
 */
export class Feeder {
  private readonly reads: KeyReads;
  readonly #locks: LockQueues;
  readonly #pages: PageReads;
  readonly #scans: InitialScans;
  /** Fails calls if this node's disk hangs or its peers go silent. */
  readonly #silenceCheck: SilenceCheck;
  readonly #watchGroups: WatchGroups;
  #cachedTopology: FeederTopology | undefined;
  /** The polls that are waiting for a change in the current epoch. */
  #waiting: WaitingCalls | undefined;
  #callsInFlight = 0;
  #stopError: KvError | undefined;

  constructor(private readonly context: CoordinatorContext) {
    this.reads = new KeyReads(context);
    this.#pages = new PageReads(this.reads, context.clock, context.sizes);
    this.#scans = new InitialScans(context, this.reads);
    this.#silenceCheck = new SilenceCheck(context, (error) => this.#waiting?.failAll(error));
    this.#watchGroups = new WatchGroups(context.timers);
    const { changes } = context;
    this.#locks = new LockQueues(context, changes, context.keyGroups);
    changes.onChange = () => {
      if (this.#waiting?.epoch === changes.epoch) return this.#waiting?.onNewEntries();
      // The epoch has ended, so the positions of all waiting calls are invalid.
      this.#waiting?.failAll(this.#createStaleTokenError());
      this.#waiting = undefined;
    };
  }

  /** Handles one call. The options that `request` shares with scans must have been validated. */
  async page(
    request: NodeWatch | NodeGroupPoll | NodeLockWait,
    deadlineMs: number,
    signal?: CallSignal,
  ): Promise<PageResponse> {
    try {
      this.#callsInFlight++;
      if (this.#callsInFlight > MAX_CALLS) {
        throw new KvError(
          'OVERLOADED',
          `${this.context.nodeId} has ${MAX_CALLS} watches, which is the limit`,
        );
      }
      if (request.kind === 'lock-wait') return await this.#waitForLockTurn(request, signal);
      return await this.#silenceCheck.monitor(
        request.kind === 'watch'
          ? this.#handleWatchPoll(request, deadlineMs, signal)
          : this.#handleGroupPoll(request, deadlineMs, signal),
      );
    } catch (error) {
      return toPageFailure(error);
    } finally {
      this.#callsInFlight--;
    }
  }

  /**
   * Returns the number of calls in flight, and the age of the resolved timestamp if there is one.
   * The poll of a watch group counts once for each of its ranges.
   */
  status(): { calls: number; resolvedAgeMs?: number } {
    // Each group's poll is already counted once in `#callsInFlight`.
    const calls = this.#watchGroups.pollingGroups.reduce(
      (sum, { byId }) => sum + Math.max(byId.size - 1, 0),
      this.#callsInFlight,
    );
    const epoch = this.context.changes.watchedEpoch;
    if (epoch === undefined) return { calls };
    const nowMs = this.context.clock.monotonicMs();
    const ageMs =
      nowMs - epoch.comparisons.resolvedMs(this.#topology.replicaGroups, epoch.position, nowMs);
    return Number.isFinite(ageMs) ? { calls, resolvedAgeMs: Math.round(ageMs) } : { calls };
  }

  /** Fails all waiting calls immediately, so that their clients move to other nodes. */
  stop(reason: KvError): void {
    this.#stopError = reason;
    this.#waiting?.failAll(this.#stopError);
    this.#locks.failAll(this.#stopError);
  }

  /** Waits until it is the client's turn to try the lock. This does not read the change buffer. */
  async #waitForLockTurn(
    { lockKey, ticket, waitMs }: NodeLockWait,
    signal?: CallSignal,
  ): Promise<NodePage> {
    const partition = partitionOf(hashKey(lockKey, this.context.keyGroups));
    if (!this.context.changes.serves(partition))
      throw new KvError('UNAVAILABLE', `${this.context.nodeId} does not serve this lock`);
    this.#checkHealth(
      this.#topology.replicaGroups.filter((group) => hasPartition(group.partitions, partition)),
    );
    const turn = await this.#locks.wait(
      lockKey,
      ticket,
      Math.min(waitMs, HEALTH_CHECK_INTERVAL_MS),
      signal,
    );
    return { kind: 'page', entries: [], token: encodeTurn(turn) };
  }

  /**
   * Builds the next page of a single watch. A new watch first scans the existing keys, unless it
   * sets `fromNow`.
   */
  async #handleWatchPoll(
    request: NodeWatch,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): Promise<NodePage> {
    const { clock, nodeId } = this.context;
    const scope = { clusterId: this.context.clusterId, gte: request.gte, lt: request.lt };
    const { table, localPartitions: storedPartitions } = this.#topology;
    const cursor = parseWatchCursor(scope, request, storedPartitions);
    const call = this.#admit(request, cursor.partitions, deadlineMs, signal);
    const { epoch, partitions } = call;

    const isNewWatch = cursor.positions.size === 0;
    // A transaction that was acknowledged just before the watch began may not be on the local disk
    // yet. Wait for its writes, or the new watch would receive them as changes. `isBelowMajority`
    // keeps the wait for an undecided transaction brief.
    const range = { ...scope, partitions, isBelowMajority: true };
    const earlierWrites = isNewWatch && this.context.staging.replica.readGate.beforeScan(range);
    if (earlierWrites) await earlierWrites.wait();
    const localPosition = isNewWatch
      ? { epoch: epoch.id, position: epoch.position }
      : cursor.positions.get(this.#nodeHashOf(nodeId));
    // The token must be from this epoch, and the node must have served all its partitions since.
    if (
      localPosition?.epoch !== epoch.id ||
      !epoch.hasServedSince(partitions, localPosition.position)
    )
      throw this.#createStaleTokenError();
    this.#checkPosition(epoch, localPosition.position);

    // `reset` tells the client to discard its state, because all keys will be sent.
    const reset = isNewWatch && !request.fromNow;
    // The progress of the initial scan, or undefined if no scan is in progress.
    let scan = reset ? { resolvedMs: clock.wallMs(), token: NO_BYTES } : cursor.scan;
    // The time at which the watch began, if that is a valid resolved timestamp, and otherwise 0.
    let resolvedAtStartMs = isNewWatch ? clock.wallMs() : 0;
    let wakeup: WatchWakeup | undefined;
    if (scan !== undefined) {
      // Only a scan at QUORUM finds every write that was acknowledged before it began, so only such
      // a scan proves a resolved timestamp.
      resolvedAtStartMs = request.level === 'QUORUM' ? scan.resolvedMs : 0;
      const token = await this.#scans.addPage(call, { ...request, token: scan.token });
      scan = token.length === 0 ? undefined : { resolvedMs: resolvedAtStartMs, token };
    } else if (!isNewWatch) {
      wakeup = await this.#wait(call, localPosition.position, request.waitMs);
    }

    // Changed keys are read after the scan. Otherwise an older version could follow a newer one.
    const from = wakeup?.from ?? localPosition.position;
    // The buffer may have dropped that position in the meantime.
    this.#checkPosition(epoch, from);
    // `reached` is the position up to which the page delivers all changes.
    const { entries, reached, resolvedByComparisonMs } = await this.#fillPage(call, table, () =>
      this.#pages.fill(call, from, wakeup?.shared),
    );
    // A page has no resolved timestamp until the initial scan is complete.
    const resolvedMs = scan === undefined ? Math.max(resolvedAtStartMs, resolvedByComparisonMs) : 0;
    const positions = this.#computeResumePositions(call, reached, cursor);
    const token = encodeResumeToken(scope, {
      partitions: requestedPartitionsOf(request),
      positions,
      scan,
    });
    return { kind: 'page', entries, token, reset, resolvedMs };
  }

  async #handleGroupPoll(
    request: NodeGroupPoll,
    deadlineMs: number,
    signal?: CallSignal,
  ): Promise<NodePage> {
    checkPoll(request);
    if (request.group.interrupt) return this.#interrupt(request);
    const group = this.#watchGroups.beginPoll(request, this.#requireEpoch());
    try {
      const page = await this.#buildGroupPage(group, request, deadlineMs, signal);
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
  async #buildGroupPage(
    group: WatchGroup,
    request: NodeGroupPoll,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): Promise<NodePage> {
    const { table } = this.#topology;
    const { epoch } = group;
    if (!this.#canContinue(epoch, group)) throw this.#createStaleTokenError();
    // The ids of the ranges that cannot join the group, starting with those that the client may not
    // read.
    const refused = [...(request.forbidden ?? [])];
    // Start the page early enough for every new range that is behind the group.
    let from = group.position;
    for (const range of request.group.added) {
      const canContinue = range.epoch === epoch.id && this.#canContinue(epoch, range);
      const wasAdded = canContinue && this.#watchGroups.add(group, range);
      if (wasAdded) from = Math.min(from, range.position);
      else refused.push(range.id);
    }
    const call = { ...this.#admit(request, group.partitions, deadlineMs, signal), group };
    // Respond at once if the client must learn of refused ranges, or has interrupted this poll.
    const mayWait = refused.length === 0 && group.sequence > group.interruptedUpTo;
    const wakeup = await this.#wait(
      call,
      from,
      mayWait ? Math.min(request.waitMs, HEALTH_CHECK_INTERVAL_MS) : 0,
    );
    this.#checkPosition(epoch, wakeup.from);
    const { entries, reached, resolvedByComparisonMs, positions, stoppedAt } = await this.#fillPage(
      call,
      table,
      () => this.#pages.fillForGroup(call, wakeup.from, wakeup.shared),
    );
    const token = encodeResumeToken(
      { clusterId: this.context.clusterId, gte: NO_BYTES, lt: NO_BYTES },
      { partitions: call.partitions, positions: this.#computeResumePositions(call, reached) },
    );
    const resolvedMs = Number.isFinite(resolvedByComparisonMs) ? resolvedByComparisonMs : 0;
    return { kind: 'page', entries, token, resolvedMs, group: { positions, refused, stoppedAt } };
  }

  /** Whether this node has every change to these partitions since the position. */
  #canContinue(
    epoch: Epoch,
    { partitions, position }: Pick<GroupRange, 'partitions' | 'position'>,
  ): boolean {
    return (
      isSubset(partitions, this.#topology.localPartitions) &&
      epoch.hasEntriesFrom(position) &&
      epoch.hasServedSince(partitions, position)
    );
  }

  /**
   * Fills a page, and adds `resolvedByComparisonMs`, the resolved timestamp that anti-entropy
   * comparisons prove for it (-Infinity if there is none). `table` is the route table under which
   * the call was admitted.
   */
  async #fillPage<Page extends FilledPage>(
    call: WatchCall,
    table: RouteTable,
    fill: () => Promise<Page>,
  ): Promise<Page & { resolvedByComparisonMs: number }> {
    const { clock } = this.context;
    const { epoch } = call;
    const bufferEnd = epoch.position;
    const bufferEndAtMs = clock.monotonicMs();
    const page = await fill();
    const { reached } = page;
    if (epoch !== this.context.changes.epoch) throw this.#createStaleTokenError();

    if (table !== this.#topology.table)
      throw new KvError('UNAVAILABLE', 'the member list has changed');
    // A time at which the buffer had no entry beyond `reached`, or -Infinity if none is known.
    const caughtUpAtMs = reached === bufferEnd ? bufferEndAtMs : -Infinity;
    // While a membership change copies data, an acknowledged write may be on a minority of the new
    // replicas, so comparisons prove nothing.
    const resolvedMonotonicMs =
      table.placement.isSwitching === true
        ? -Infinity
        : epoch.comparisons.resolvedMs(call.replicaGroups, reached, caughtUpAtMs);
    // Convert from the monotonic clock to wall time.
    return {
      ...page,
      resolvedByComparisonMs: Math.floor(
        clock.wallMs() - (clock.monotonicMs() - resolvedMonotonicMs),
      ),
    };
  }

  /** Returns the current epoch, and has the change buffer start or continue recording. */
  #requireEpoch(): Epoch {
    const epoch = this.context.changes.recordForWatch();
    if (epoch !== undefined) return epoch;
    throw new KvError(
      'UNAVAILABLE',
      `the replica of ${this.context.nodeId} is not serving, or is not accepting writes`,
    );
  }

  /**
   * Checks that this node can serve the partitions, and builds the call's state. A single watch is
   * admitted before its position is checked. A client that gets STALE therefore knows that this
   * node is healthy, and that a new watch can begin here.
   */
  #admit(
    request: NodeWatch | NodeGroupPoll,
    partitions: PartitionSet,
    deadlineMs: number,
    signal: CallSignal | undefined,
  ): WatchCall {
    const replicaGroups = this.#topology.replicaGroups.filter((group) =>
      intersects(group.partitions, partitions),
    );
    const epoch = this.#requireEpoch();
    const served = this.context.changes.servedPartitions;
    if (!isSubset(partitions, served)) {
      const [partition] = listPartitions(difference(partitions, served));
      throw new KvError(
        'UNAVAILABLE',
        `${this.context.nodeId} does not serve partition ${partition}`,
      );
    }
    this.#checkHealth(replicaGroups);
    // The ranges of a watch group are filtered later, so its call spans all keys ('' means
    // unbounded).
    const gte = request.kind === 'watch' ? toKeyString(request.gte) : '';
    const lt = request.kind === 'watch' ? toKeyString(request.lt) : '';
    return { gte, lt, partitions, request, deadlineMs, signal, replicaGroups, epoch, entries: [] };
  }

  /**
   * Throws if this node is stopping, has a faulty clock, or cannot reach a majority for one of the
   * replica groups.
   */
  #checkHealth(replicaGroups: readonly ReplicaGroup[]): void {
    const { clock, nodeId } = this.context;
    if (this.#stopError !== undefined) throw this.#stopError;
    // The feeder's clock gives the resolved timestamp, and decides which values have expired.
    if (this.context.isQuarantined())
      throw new KvError('QUARANTINED', `the clock of ${nodeId} is too far from its peers`);
    const nowMs = clock.monotonicMs();
    const unreachable = this.#topology.table.members.filter(
      (peer) => peer.unavailableReason(nowMs) !== undefined,
    );
    for (const { others } of replicaGroups) {
      const missing = unreachable.map((peer) => peer.nodeId).filter((id) => others.includes(id));
      const replicaCount = others.length + 1;
      if (replicaCount - missing.length >= majority(replicaCount)) continue;
      throw new KvError(
        'NO_QUORUM',
        `a watch needs a majority, and ${nodeId} cannot reach ${missing.join(', ')}`,
      );
    }
  }

  /**
   * Throws STALE if the epoch has ended, or the buffer no longer has the entries from `position`.
   */
  #checkPosition(epoch: Epoch, position: number): void {
    if (epoch !== this.context.changes.epoch || !epoch.hasEntriesFrom(position))
      throw this.#createStaleTokenError();
  }

  #createStaleTokenError(): KvError {
    return new KvError(
      'STALE',
      `${this.context.nodeId} cannot continue from this token; ask another node, or begin without it`,
    );
  }

  /**
   * Waits until a watched key changes or `waitMs` has passed, checking the node's health
   * periodically.
   */
  async #wait(call: WatchCall, position: number, waitMs: number): Promise<WatchWakeup> {
    const { clock, timers } = this.context;
    const { epoch } = call;
    const untilMs = Math.min(clock.monotonicMs() + waitMs, call.deadlineMs - PAGE_RESERVE_MS);
    for (let from = position; ;) {
      this.#waiting ??= new WaitingCalls(epoch, clock, timers, this.#watchGroups.ranges);
      const remainingMs = Math.floor(untilMs - clock.monotonicMs());
      const wakeup = await this.#waiting.wait(
        call,
        from,
        Math.min(remainingMs, HEALTH_CHECK_INTERVAL_MS),
        call.signal,
      );
      this.#checkHealth(call.replicaGroups);
      this.#checkPosition(epoch, wakeup.from);
      const wasLastInterval = remainingMs <= HEALTH_CHECK_INTERVAL_MS;
      if (wasLastInterval) return wakeup;
      // Skip the buffer entries of unwatched keys, which is all that a limit of 0 does. Any entry
      // that remains is a change of a watched key, and ends the wait.
      from = findChangedKeys(epoch, wakeup.from, call, /* limit */ 0).end;
      if (from < epoch.position) return wakeup;
    }
  }

  /**
   * Returns a position for each replica, in that replica's own buffer, from which it can continue
   * the watch. `reached` is how far the watch has got in the local buffer. A position in the
   * previous token stays valid, so it is kept if it is later than the new one.
   */
  #computeResumePositions(
    { epoch, replicaGroups }: WatchCall,
    reached: number,
    previousCursor?: WatchCursor,
  ): WatchCursor['positions'] {
    const positions = new Map<number, BufferPosition>();
    for (const { others } of replicaGroups) {
      for (const nodeId of others) {
        const node = this.#nodeHashOf(nodeId);
        const position = laterPosition(
          previousCursor?.positions.get(node),
          epoch.comparisons.findResumePosition(nodeId, reached),
        );
        if (position !== undefined) positions.set(node, position);
      }
    }
    return positions.set(this.#nodeHashOf(this.context.nodeId), {
      epoch: epoch.id,
      position: reached,
    });
  }

  #nodeHashOf(nodeId: string): number {
    return this.#topology.nodeHashes.get(nodeId) as number;
  }

  get #topology(): FeederTopology {
    const table = this.context.routes();
    if (this.#cachedTopology?.table !== table) {
      const { placement } = table;
      this.#cachedTopology = {
        table,
        localPartitions: sharedPartitions(placement, this.context.nodeId),
        replicaGroups: buildReplicaGroups(placement, this.context.nodeId),
        nodeHashes: new Map(placement.members.map(({ id }) => [id, hashNodeId(id)])),
      };
    }
    return this.#cachedTopology;
  }
}
