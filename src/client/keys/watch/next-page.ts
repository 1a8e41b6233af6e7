// Fetches the next page for a part of a watch that is not in a watch group. If no replica can
// resume the part, the watch resets.
//
// A replica can resume a part if the part's cursor has a position in that replica's buffer of
// recent changes. A replica that has discarded the position responds with STALE.

import { NO_BYTES } from '../../../core/bytes.js';
import type { Cancellation } from '../../../core/cancellation.js';
import {
  countPartitions,
  intersection,
  isSubset,
  intersects,
} from '../../../core/cluster/partition-set.js';
import { KvError } from '../../../core/errors.js';
import {
  decodeResumeToken,
  encodeResumeToken,
  type WatchCursor,
} from '../../../core/watch/resume-token.js';
import type { NodeWatch, Welcome } from '../../../io/messages/link.js';
import { verifyPage } from '../bulk/scan.js';
import { PageAttempts } from '../../requests/page-attempts.js';
import type { NodeState } from '../../connection/nodes/node-state.js';
import type { Connection } from '../../connection/connection.js';
import {
  POLL_TIMEOUT_MS,
  WATCH_PAGE_SIZE,
  listWatchReplicas,
  POLL_WAIT_MS,
  type WatchReplica,
  type WatchPart,
  type WatchPlan,
  type WatchStep,
} from './watch-part.js';
import { getWatchRegistry } from './watch-registry.js';

/**
 * How long the nodes that could resume a watch have to become reachable before the watch resets.
 */
const RESET_DELAY_MS = 5_000;
/**
 * A replica counts each scan against its queue by the size of the requested page. Most ranges are
 * small, so a small first page lets more watches start at once.
 */
const FIRST_PAGE_SIZE = 64;
/** Errors that neither another node nor a later attempt can fix. */
const FATAL_CODES = new Set<string>(['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED']);

/**
 * Tries one node after another, until a node returns the part's next page, or the part must be
 * split, or the watch must reset. With `fromNow`, a new watch skips the existing keys. Rejects when
 * `signal` fires.
 */
export function fetchWatchPage(
  connection: Connection,
  plan: WatchPlan,
  part: WatchPart,
  fromNow: boolean,
  signal: Cancellation,
): Promise<WatchStep> {
  const page = new WatchPage(connection, plan, part, fromNow);
  const onAbort = (): void => page.fail(signal.reason);
  signal.addEventListener('abort', onAbort);
  return page.run().finally(() => signal.removeEventListener('abort', onAbort));
}

const NO_DEADLINE = { zone: '', timeoutMs: Infinity };

/**
 * The retry loop for one page. For each try, the base class calls `route` to choose a node, and
 * then `attempt`. The loop continues with `retry` (at once) or `pause` (after a backoff), and ends
 * with `succeed` or `fail`.
 */
class WatchPage extends PageAttempts<WatchStep> {
  /** The search for another feeder. Undefined as long as the current feeder responds. */
  #search: FeederSearch | undefined;
  #hasFailed = false;

  constructor(
    connection: Connection,
    private readonly plan: WatchPlan,
    private readonly part: WatchPart,
    private readonly fromNow: boolean,
  ) {
    // `isHeld` marks a long poll, which must not be hedged.
    super(connection, { plan: NO_DEADLINE, range: plan, defaultPartition: 0, isHeld: true });
  }

  get #isFirstTry(): boolean {
    return !this.#hasFailed && this.backoffCount === 0;
  }

  readonly #retry = (): void => this.runOrFail(() => this.retry(this.connection.nowMs()));

  /**
   * Called when a backoff ends. The retry then waits for the retry budget that the connection's
   * watches share.
   */
  override wake(): void {
    getWatchRegistry(this.connection).retries.add(this.#retry);
  }

  override fail(error: unknown): void {
    getWatchRegistry(this.connection).retries.delete(this.#retry);
    super.fail(error);
  }

  protected override route(): NodeState | undefined {
    const { connection, part } = this;
    if (this.#isFirstTry && part.feeder?.open === true) return part.feeder;
    // Behind a load balancer, another node may be reachable only by dialing again.
    if (this.backoffCount > 0) connection.lagging.dialOtherNode();
    // A new welcome may have a different member list, so the search then starts again.
    if (this.#search === undefined || this.#search.welcome !== connection.map.welcome)
      this.#search = new FeederSearch(connection, part);
    this.#search.throwIfClientRejected(this.plan.timeoutMs);
    return this.#search.chooseFeeder();
  }

  protected override async attempt(feeder: NodeState, call: Cancellation): Promise<void> {
    const { connection, plan, part } = this;
    const split = this.#search?.findSplit(feeder);
    if (split !== undefined) return this.succeed(split);
    const feederState = getWatchRegistry(connection).getFeederState(feeder);
    // `LongPolls.run` calls this while the feeder is lagging, and abandons the call if it returns
    // true.
    const recordLagAndMayAbandon = () => {
      const hasStoppedSendingPages = feederState.health.recordLag();
      return hasStoppedSendingPages && feederState.health.hasSuccessor(part.cursor);
    };
    const request = this.#buildRequest();
    const response = await connection.longPolls.run(
      feeder,
      plan.gte,
      call,
      recordLagAndMayAbandon,
      (callSignal) =>
        request.waitMs > 0
          ? connection.longPolls.getLink(feeder).fetchPage(request, callSignal)
          : feederState.fetchOrJoin(plan, part, request, callSignal),
    );
    if (this.hasEnded) return;
    // `fetchOrJoin` sent no call, because the part can join a watch group instead. Return an empty
    // page, which only switches the part's mode.
    if (response === 'join') {
      const { cursor, resolvedMs } = part;
      this.succeed({
        kind: 'page',
        records: [],
        next: { mode: 'grouped', cursor, resolvedMs, feeder },
      });
      return getWatchRegistry(connection).retries.recordSuccess();
    }
    if (response.kind !== 'page') {
      if (FATAL_CODES.has(response.code))
        throw new KvError(response.code, response.message, { node: feeder.name });
      return this.#onNodeFailed(feeder, response.code);
    }
    feederState.health.recordPage();
    const page = verifyPage(response, plan.keysOnly);
    const cursor = decodeResumeToken(plan, response.token);
    if (!('records' in page) || cursor === undefined)
      return this.#onNodeFailed(feeder, 'RECORD_CORRUPT');
    const resolvedMs = response.resolvedMs || part.resolvedMs;
    const mode = this.#chooseNextMode(cursor, page.records.length);
    const pageSize =
      mode === 'grouped'
        ? undefined
        : part.pageSize && Math.min(2 * part.pageSize, WATCH_PAGE_SIZE);
    this.succeed({
      kind: 'page',
      records: page.records,
      next: { mode, cursor, resolvedMs, feeder, pageSize },
    });
    if (request.waitMs === 0) getWatchRegistry(connection).retries.recordSuccess();
  }

  #chooseNextMode(cursor: WatchCursor, recordCount: number): WatchPart['mode'] {
    // The initial scan of the existing keys is not finished yet.
    if (cursor.scan !== undefined) return 'starting';
    // A full page makes a part poll alone. The part keeps polling alone until a poll finds no
    // changes.
    const { mode, pageSize = WATCH_PAGE_SIZE } = this.part;
    const isBusy = mode === 'alone' ? recordCount > 0 : recordCount >= pageSize;
    return isBusy ? 'alone' : 'grouped';
  }

  #onNodeFailed(node: NodeState, code: string): void {
    const { connection } = this;
    this.#search ??= new FeederSearch(connection, this.part);
    // A node's first STALE counts as progress: the node is healthy, and the search has one
    // candidate fewer.
    const isProgress = code === 'STALE' && !this.#search.wasRefusedBy(node);
    if (isProgress) getWatchRegistry(connection).retries.recordSuccess();
    const mustReset = this.#search.recordFailure(node, code);
    // 'forgotten' tells the watch that no replica can resume the part.
    if (mustReset) return this.succeed({ kind: 'forgotten' });
    const wasFirstTry = this.#isFirstTry;
    this.#hasFailed = true;
    if (wasFirstTry || isProgress) this.retry(connection.nowMs());
    else this.pause(connection.nowMs());
  }

  #buildRequest(): NodeWatch {
    const { gte, lt, level, keysOnly, timeoutMs } = this.plan;
    const { cursor, mode, pageSize } = this.part;
    // A scan or a retry may take longer than a routine poll, so it may use the watch's own timeout.
    const isRoutinePoll = this.#isFirstTry && cursor.scan === undefined;
    const waitsForChanges = mode === 'alone' && this.#search === undefined;
    const isFirstPage = cursor.positions.size === 0;
    return {
      kind: 'watch',
      gte,
      lt,
      level,
      keysOnly,
      token: encodeResumeToken(this.plan, cursor),
      timeoutMs: isRoutinePoll ? POLL_TIMEOUT_MS : Math.max(timeoutMs, POLL_TIMEOUT_MS),
      fromNow: this.fromNow,
      waitMs: waitsForChanges ? POLL_WAIT_MS : 0,
      partitions: cursor.partitions,
      limit: pageSize ?? (isFirstPage ? FIRST_PAGE_SIZE : WATCH_PAGE_SIZE),
      reverse: false,
      zone: '',
      traceparent: NO_BYTES,
    };
  }
}

/** Chooses a feeder for a part, and decides when no node can resume it. */
class FeederSearch {
  /** By node id: the sequence number of the node's latest failure, starting at 1. */
  readonly #failures: Map<string, number>;
  /** The welcome whose member list is used to choose nodes. */
  readonly welcome: Welcome;
  /** The replicas by node id, each with the part's partitions that it stores. */
  readonly #replicas = new Map<string, WatchReplica>();
  /** The nodes whose last response was STALE. */
  readonly #refusals = new Set<string>();
  /** When to stop waiting for a node that could resume the watch. Set by the first refusal. */
  #resetAtMs = Infinity;
  /** Since when no node has been connected because they reject this client. */
  #clientRejectedSinceMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly part: WatchPart,
  ) {
    this.#failures = new Map(part.failures);
    this.welcome = connection.map.welcome as Welcome;
    const { partitions } = part.cursor;
    for (const { id, hash, partitions: held } of listWatchReplicas(this.welcome)) {
      if (intersects(held, partitions))
        this.#replicas.set(id, { id, hash, partitions: intersection(held, partitions) });
    }
  }

  /**
   * Returns the split that `feeder` requires, or undefined if it stores all of the part's
   * partitions.
   */
  findSplit(feeder: NodeState): WatchStep | undefined {
    const partitions = this.#partitionsOf(feeder);
    if (isSubset(this.part.cursor.partitions, partitions)) return undefined;
    return { kind: 'split', partitions, feeder, failures: this.#failures };
  }

  #partitionsOf(node: NodeState): WatchReplica['partitions'] {
    return (this.#replicas.get(node.name) as WatchReplica).partitions;
  }

  wasRefusedBy({ name }: NodeState): boolean {
    return this.#refusals.has(name);
  }

  /**
   * Throws if the nodes have rejected the client, for example its certificate, for `timeoutMs`.
   * Otherwise a revoked client would wait forever. A mere outage (UNAVAILABLE) never throws.
   */
  throwIfClientRejected(timeoutMs: number): void {
    const { connection } = this;
    const code = connection.unreachableCode();
    if (code === 'UNAVAILABLE' || connection.map.nodes.some(({ open }) => open)) {
      this.#clientRejectedSinceMs = undefined;
      return;
    }
    this.#clientRejectedSinceMs ??= connection.nowMs();
    if (connection.nowMs() - this.#clientRejectedSinceMs < timeoutMs) return;
    throw new KvError(code, `no node is connected: ${connection.describeUnreachable()}`);
  }

  /**
   * Returns the best connected replica. Among equals, it chooses at random. All watches of
   * a connection make the same choice, so that they can share a poll.
   */
  chooseFeeder(): NodeState | undefined {
    const nowMs = this.connection.nowMs();
    const ranked = this.connection.map.nodes
      .filter((node) => node.open && this.#replicas.has(node.name))
      .map((node) => ({
        node,
        // A node that has not failed comes first, and then the node that failed longest ago.
        lastFailure: this.#failures.get(node.name) ?? 0,
        // One point for an unhealthy node, and one for a node that cannot resume the part.
        penalty:
          Number(node.health.isLaggingOrFailing(nowMs) || node.quarantined) +
          Number(!this.#hasPosition(node.name)),
        partitionCount: countPartitions(this.#partitionsOf(node)),
        tieBreaker: getWatchRegistry(this.connection).getFeederState(node).rank,
      }))
      .sort(
        (a, b) =>
          a.lastFailure - b.lastFailure ||
          a.penalty - b.penalty ||
          b.partitionCount - a.partitionCount ||
          Number(a.node.roundTrips.isFar) - Number(b.node.roundTrips.isFar) ||
          a.tieBreaker - b.tieBreaker,
      );
    return ranked[0]?.node;
  }

  /** Records a node's failure, and returns whether the watch must reset. */
  recordFailure({ name }: NodeState, code: string): boolean {
    this.#failures.set(name, Math.max(0, ...this.#failures.values()) + 1);
    this.#refusals.delete(name);
    if (code !== 'STALE') return false;
    this.#refusals.add(name);
    const nowMs = this.connection.nowMs();
    this.#resetAtMs = Math.min(this.#resetAtMs, nowMs + RESET_DELAY_MS);
    // A watch that has not begun has nothing to reset.
    if (this.part.cursor.positions.size === 0) return false;
    const canStillResume = (id: string) => !this.#refusals.has(id) && this.#hasPosition(id);
    return nowMs >= this.#resetAtMs || ![...this.#replicas.keys()].some(canStillResume);
  }

  #hasPosition(nodeId: string): boolean {
    return this.part.cursor.positions.has((this.#replicas.get(nodeId) as WatchReplica).hash);
  }
}
