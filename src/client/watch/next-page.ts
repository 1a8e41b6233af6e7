import { NO_BYTES } from '../../core/bytes.js';
import type { Cancellation } from '../../core/cancellation.js';
import {
  countPartitions,
  intersection,
  isSubset,
  overlap,
  sharedPartitions,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { createPlacement } from '../../core/cluster/placement.js';
import { KvError } from '../../core/errors.js';
import {
  decodeResumeToken,
  nodeHashOf,
  type Cursor,
  type WatchScope,
} from '../../core/watch/resume-token.js';
import type { NodeScan, NodeWatch, Welcome } from '../../io/messages/link.js';
import { verifiedPage, type ScannedRecord } from '../bulk/scan.js';
import { PageAttempts } from '../requests/page-attempts.js';
import type { NodeState } from '../routing/node-state.js';
import type { Connection } from '../connection.js';

/** A node answers after this time even if nothing has changed. So a call that is lost is noticed. */
export const WAIT_MS = 1_000;
export const HUNG_MS = 2_250;
/** Before a watch resets, the nodes that could continue it get this long to come back. */
const RESET_DELAY_MS = 5_000;
const PAGE_SIZE = 1_000;
/** Failures that no other node and no later attempt can cure. */
const FINAL = new Set<string>(['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED']);

export interface WatchPlan extends WatchScope, Pick<NodeScan, 'level' | 'keysOnly' | 'timeoutMs'> {
  readonly partitions: PartitionSet;
}

/** Some partitions of a watch, which one node feeds at a time. */
export interface WatchPart {
  readonly cursor: Cursor;
  /** The cursor, encoded. */
  readonly token: Uint8Array;
  /** 0 until a node has told a resolved timestamp. */
  readonly resolvedMs: number;
  /** The node that is asked first. */
  readonly feeder?: NodeState | undefined;
  /** The nodes that have failed since the last page. The latest has the highest number. */
  readonly failures?: ReadonlyMap<string, number>;
}

export type WatchStep =
  | { readonly kind: 'page'; readonly records: readonly ScannedRecord[]; readonly next: WatchPart }
  /** The best node has only these of the partitions. */
  | ({ readonly kind: 'split'; readonly partitions: PartitionSet } & Required<
      Pick<WatchPart, 'feeder' | 'failures'>
    >)
  /** No node can continue. */
  | { readonly kind: 'forgotten' };

/** Asks node after node for the next page of a part. Rejects when `signal` fires. */
export function nextPage(
  connection: Connection,
  plan: WatchPlan,
  part: WatchPart,
  fromNow: boolean,
  signal: Cancellation,
): Promise<WatchStep> {
  const page = new WatchPage(connection, plan, part, fromNow);
  const leave = (): void => page.fail(signal.reason);
  signal.addEventListener('abort', leave);
  return page.run().finally(() => signal.removeEventListener('abort', leave));
}

const ENDLESS = { zone: '', timeoutMs: Infinity };

/**
 * Only some nodes can continue a watch, so a {@link Search} chooses them and takes their refusals.
 * These cost no retry budget: all watches of a node fail at once, and would leave none for requests.
 */
class WatchPage extends PageAttempts<WatchStep> {
  /** Not needed while the feeder answers. */
  #search: Search | undefined;
  #hasFailed = false;

  constructor(
    connection: Connection,
    private readonly plan: WatchPlan,
    private readonly part: WatchPart,
    private readonly fromNow: boolean,
  ) {
    super(connection, { plan: ENDLESS, key: plan.gte, keyHash: 0, isHeld: true });
  }

  get #isFirstTry(): boolean {
    return !this.#hasFailed && this.pauses === 0;
  }

  protected override route(): NodeState | undefined {
    const { connection, part } = this;
    if (this.#isFirstTry && part.feeder?.open === true) return part.feeder;
    if (this.pauses > 0) connection.lagging.lookForOther();
    if (this.#search === undefined || this.#search.welcome !== connection.map.welcome)
      this.#search = new Search(connection, part);
    this.#search.checkIdentity(this.plan.timeoutMs);
    return this.#search.best();
  }

  protected override async attempt(feeder: NodeState, call: Cancellation): Promise<void> {
    const { connection, plan, part } = this;
    const split = this.#search?.splitFor(feeder);
    if (split !== undefined) return this.done(split);
    const mayLeave = () => hasSuccessor(connection, feeder, part.cursor);
    const answer = await connection.lagging.hold(feeder, plan.gte, call, mayLeave, (unwanted) =>
      connection.watchLinks.to(feeder).page(this.#request(), unwanted),
    );
    if (this.hasEnded) return;
    if (answer.kind !== 'page') {
      if (FINAL.has(answer.code))
        throw new KvError(answer.code, answer.message, { node: feeder.name });
      return this.#failed(feeder, answer.code);
    }
    const page = verifiedPage(answer, plan.keysOnly);
    const cursor = decodeResumeToken(plan, answer.token);
    if (!('records' in page) || cursor === undefined) return this.#failed(feeder, 'RECORD_CORRUPT');
    const resolvedMs = answer.resolvedMs || part.resolvedMs;
    const next = { cursor, token: Buffer.from(answer.token), resolvedMs, feeder };
    this.done({ kind: 'page', records: page.records, next });
  }

  #failed(node: NodeState, code: string): void {
    const { connection } = this;
    this.#search ??= new Search(connection, this.part);
    if (this.#search.failed(node, code)) return this.done({ kind: 'forgotten' });
    const wasFirstTry = this.#isFirstTry;
    this.#hasFailed = true;
    if (wasFirstTry) this.retry(connection.nowMs());
    else this.pause(connection.nowMs());
  }

  #request(): NodeWatch {
    const { gte, lt, level, keysOnly, timeoutMs } = this.plan;
    const { cursor, token, resolvedMs, feeder } = this.part;
    return {
      kind: 'watch',
      gte,
      lt,
      level,
      keysOnly,
      token,
      timeoutMs:
        this.#isFirstTry && cursor.scan === undefined ? HUNG_MS : Math.max(timeoutMs, HUNG_MS),
      fromNow: this.fromNow,
      waitMs: resolvedMs === 0 && feeder === undefined ? 0 : WAIT_MS,
      partitions: cursor.partitions,
      limit: PAGE_SIZE,
      reverse: false,
      zone: '',
      traceparent: NO_BYTES,
    };
  }
}

/** Whether a healthy node could continue from `cursor`. If not, leaving the feeder means a reset. */
function hasSuccessor(connection: Connection, feeder: NodeState, { positions }: Cursor): boolean {
  const nowMs = connection.nowMs();
  return connection.map.nodes.some(
    (node) =>
      node !== feeder &&
      node.open &&
      !node.isAvoided(nowMs) &&
      (positions.size === 0 || positions.has(nodeHashOf(node.name))),
  );
}

/** The search for a node that can feed a part. */
class Search {
  readonly #failures: Map<string, number>;
  /** The member list by which nodes are chosen. */
  readonly welcome: Welcome;
  /** The replicas of the part, with its partitions that they have. */
  readonly #replicas = new Map<string, PartitionSet>();
  /** The nodes whose last answer was STALE or NOT_SUPPORTED. */
  readonly #refusals = new Map<string, string>();
  #resetAtMs = Infinity;
  #refusedSinceMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly part: WatchPart,
  ) {
    this.#failures = new Map(part.failures);
    this.welcome = connection.map.welcome as Welcome;
    const { partitions } = part.cursor;
    for (const [id, held] of partitionsByMember(this.welcome)) {
      if (overlap(held, partitions)) this.#replicas.set(id, intersection(held, partitions));
    }
  }

  /** Undefined if `feeder` has all partitions of the part. */
  splitFor(feeder: NodeState): WatchStep | undefined {
    const partitions = this.#heldBy(feeder);
    if (isSubset(this.part.cursor.partitions, partitions)) return undefined;
    return { kind: 'split', partitions, feeder, failures: this.#failures };
  }

  #heldBy(node: NodeState): PartitionSet {
    return this.#replicas.get(node.name) as PartitionSet;
  }

  /** Throws if nodes have refused the identity for `timeoutMs`. A revoked name would wait for ever. */
  checkIdentity(timeoutMs: number): void {
    const { connection } = this;
    const code = connection.unreachableCode();
    if (code === 'UNAVAILABLE' || connection.map.nodes.some(({ open }) => open)) {
      this.#refusedSinceMs = undefined;
      return;
    }
    this.#refusedSinceMs ??= connection.nowMs();
    if (connection.nowMs() - this.#refusedSinceMs < timeoutMs) return;
    throw new KvError(code, `no node is connected: ${connection.unreachable()}`);
  }

  /** Chance decides between equally good nodes, which spreads watches over the cluster. */
  best(): NodeState | undefined {
    const nowMs = this.connection.nowMs();
    const ranked = this.connection.map.nodes
      .filter((node) => node.open && this.#replicas.has(node.name))
      .map((node) => ({
        node,
        failures: this.#failures.get(node.name) ?? 0,
        doubts:
          Number(node.isAvoided(nowMs) || node.quarantined) + Number(!this.#isNamed(node.name)),
        held: countPartitions(this.#heldBy(node)),
        chance: this.connection.anyHash(),
      }))
      .sort(
        (a, b) =>
          a.failures - b.failures ||
          a.doubts - b.doubts ||
          b.held - a.held ||
          Number(a.node.slow) - Number(b.node.slow) ||
          a.chance - b.chance,
      );
    return ranked[0]?.node;
  }

  /** Returns whether the watch must begin anew. Throws if no node supports watches. */
  failed({ name }: NodeState, code: string): boolean {
    this.#failures.set(name, Math.max(0, ...this.#failures.values()) + 1);
    this.#refusals.delete(name);
    if (code !== 'STALE' && code !== 'NOT_SUPPORTED') return false;
    this.#refusals.set(name, code);
    const nowMs = this.connection.nowMs();
    this.#resetAtMs = Math.min(this.#resetAtMs, nowMs + RESET_DELAY_MS);
    const isOver = nowMs >= this.#resetAtMs;
    const replicas = [...this.#replicas.keys()];
    const hasBegun = this.part.cursor.positions.size > 0;
    if (code === 'STALE') {
      return (
        hasBegun && (isOver || replicas.every((id) => this.#refusals.has(id) || !this.#isNamed(id)))
      );
    }
    const counted = isOver && !hasBegun ? [...this.#failures.keys()] : replicas;
    if (counted.some((id) => this.#refusals.get(id) !== code)) return false;
    throw new KvError(code, `The release on ${counted.join(', ')} has no watches.`, {
      advice: 'Upgrade the nodes.',
    });
  }

  #isNamed(nodeId: string): boolean {
    return this.part.cursor.positions.has(nodeHashOf(nodeId));
  }
}

const placed = new WeakMap<Welcome, ReadonlyMap<string, PartitionSet>>();

/** Computed once for each member list. */
function partitionsByMember(welcome: Welcome): ReadonlyMap<string, PartitionSet> {
  let byMember = placed.get(welcome);
  if (byMember === undefined) {
    const placement = createPlacement(welcome.members, welcome.replicationFactor);
    byMember = new Map(welcome.members.map(({ id }) => [id, sharedPartitions(placement, id)]));
    placed.set(welcome, byMember);
  }
  return byMember;
}
