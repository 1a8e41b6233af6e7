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
import { sleep } from '../../io/ports/timers.js';
import { verifiedPage, type ScannedRecord } from '../bulk/scan.js';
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
export interface Part {
  readonly cursor: Cursor;
  /** The cursor, encoded. */
  readonly token: Uint8Array;
  /** 0 until the first one. */
  readonly resolvedMs: number;
  /** The node that is asked first. */
  readonly feeder?: NodeState | undefined;
  /** The nodes that have failed since the last page. The latest has the highest number. */
  readonly failures?: ReadonlyMap<string, number>;
}

export type Step =
  | { readonly kind: 'page'; readonly records: readonly ScannedRecord[]; readonly next: Part }
  /** The best node has only these of the partitions. */
  | ({ readonly kind: 'split'; readonly partitions: PartitionSet } & Required<
      Pick<Part, 'feeder' | 'failures'>
    >)
  /** No node can continue. */
  | { readonly kind: 'forgotten' };

/** Asks node after node for the next page of a part. Rejects when `signal` fires. */
export async function nextPage(
  connection: Connection,
  plan: WatchPlan,
  part: Part,
  fromNow: boolean,
  signal: Cancellation,
): Promise<Step> {
  const { cursor, token } = part;
  const { partitions } = cursor;
  const { gte, lt, level, keysOnly } = plan;
  let search: Search | undefined;
  let node = part.feeder?.open === true ? part.feeder : undefined;
  for (let attempt = 0; ; attempt++, node = undefined) {
    if (attempt > 1) await sleep(connection.timers, connection.backoffMs(attempt - 2), signal);
    signal.throwIfAborted();
    if (attempt > 1) connection.lagging.lookForOther();
    if (node === undefined) {
      if (search === undefined || search.welcome !== connection.map.welcome)
        search = new Search(connection, part);
      search.checkIdentity(plan.timeoutMs);
      node = search.best();
      if (node === undefined) continue;
      const held = search.heldBy(node);
      if (!isSubset(partitions, held))
        return { kind: 'split', partitions: held, feeder: node, failures: search.failures };
    }
    const timeoutMs =
      attempt === 0 && cursor.scan === undefined ? HUNG_MS : Math.max(plan.timeoutMs, HUNG_MS);
    const waitMs = part.resolvedMs === 0 && part.feeder === undefined ? 0 : WAIT_MS;
    const request: NodeWatch = {
      kind: 'watch',
      gte,
      lt,
      level,
      keysOnly,
      token,
      timeoutMs,
      fromNow,
      waitMs,
      partitions,
      limit: PAGE_SIZE,
      reverse: false,
      zone: '',
      traceparent: NO_BYTES,
    };
    const feeder = node;
    const mayLeave = () => hasSuccessor(connection, feeder, cursor);
    const answer = await connection.lagging.hold(feeder, gte, signal, mayLeave, (unwanted) =>
      connection.watchLinks.to(feeder).page(request, unwanted),
    );
    signal.throwIfAborted();
    if (answer.kind === 'page') {
      const page = verifiedPage(answer, keysOnly);
      const reached = decodeResumeToken(plan, answer.token);
      if ('records' in page && reached !== undefined) {
        const resolvedMs = answer.resolvedMs || part.resolvedMs;
        const next = {
          cursor: reached,
          token: Buffer.from(answer.token),
          resolvedMs,
          feeder: node,
        };
        return { kind: 'page', records: page.records, next };
      }
    } else if (FINAL.has(answer.code)) {
      throw new KvError(answer.code, answer.message, { node: node.name });
    }
    search ??= new Search(connection, part);
    if (search.failed(node, answer.kind === 'page' ? 'RECORD_CORRUPT' : answer.code))
      return { kind: 'forgotten' };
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
  readonly failures: Map<string, number>;
  /** The member list that it goes by. */
  readonly welcome: Welcome;
  /** The replicas of the part, with its partitions that they have. */
  readonly #replicas = new Map<string, PartitionSet>();
  /** The nodes whose last answer was STALE or NOT_SUPPORTED. */
  readonly #refusals = new Map<string, string>();
  #resetAtMs = Infinity;
  #refusedSinceMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly part: Part,
  ) {
    this.failures = new Map(part.failures);
    this.welcome = connection.map.welcome as Welcome;
    const { partitions } = part.cursor;
    for (const [id, held] of partitionsByMember(this.welcome)) {
      if (overlap(held, partitions)) this.#replicas.set(id, intersection(held, partitions));
    }
  }

  heldBy(node: NodeState): PartitionSet {
    return this.#replicas.get(node.name) as PartitionSet;
  }

  /** Throws if nodes have refused the identity for so long. A revoked name would wait for ever. */
  checkIdentity(timeoutMs: number): void {
    const { connection } = this;
    if (
      connection.map.nodes.some(({ open }) => open) ||
      connection.unreachableCode() === 'UNAVAILABLE'
    ) {
      this.#refusedSinceMs = undefined;
      return;
    }
    this.#refusedSinceMs ??= connection.nowMs();
    if (connection.nowMs() - this.#refusedSinceMs < timeoutMs) return;
    throw new KvError(
      connection.unreachableCode(),
      `no node is connected: ${connection.unreachable()}`,
    );
  }

  /** Chance decides between equally good nodes, which spreads watches over the cluster. */
  best(): NodeState | undefined {
    const nowMs = this.connection.nowMs();
    const ranked = this.connection.map.nodes
      .filter((node) => node.open && this.#replicas.has(node.name))
      .map((node) => ({
        node,
        failures: this.failures.get(node.name) ?? 0,
        doubts:
          Number(node.isAvoided(nowMs) || node.quarantined) + Number(!this.#isNamed(node.name)),
        held: countPartitions(this.heldBy(node)),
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
    this.failures.set(name, Math.max(0, ...this.failures.values()) + 1);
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
    const counted = isOver && !hasBegun ? [...this.failures.keys()] : replicas;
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
