// Implements `kvctl verify`, a read-only consistency check of the whole cluster. It has two phases:
//
// 1. For each partition, one replica (the base) is compared with each of the others by hash trees.
//    Keys that differ become candidates.
// 2. After a delay, the candidates are read again from all replicas, and those that still differ are
//    reported.

import { toLatin1 } from '../../core/bytes.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { toPartitionSet } from '../../core/cluster/partition-set.js';
import { PARTITIONS, partitionOf, type Placement } from '../../core/cluster/placement.js';
import { isReplicaFailure, type Peer } from '../../io/messages/peer.js';
import { sleep } from '../../io/ports/timers.js';
import type { PickDeps } from '../maintenance-deps.js';
import { compareReplicas } from './comparison.js';
import { copiesDiffer, readCopies, type KeyCopies, type KeyReadPorts } from './key-copies.js';
import { ComparisonSession } from './comparison-session.js';
import type { ExchangeQueue } from './exchange-queue.js';
import { Pacer } from '../pace.js';

/** The delay before candidates are read again, which lets in-flight writes finish. */
const RECHECK_DELAY_MS = 1_000;
/** The pause before retrying a replica that is comparing with another node. */
const BUSY_PAUSE_MS = 250;
/** The time that is reserved before the deadline for reading the candidates again. */
const RECHECK_BUDGET_MS = 5_000;

/**
 * The maximum number of keys that are read again. Further keys count as differing without a
 * recheck.
 */
const MAX_CANDIDATES = 100_000;

export interface VerifyPorts extends KeyReadPorts, PickDeps<'timers'> {
  /** The node that runs the check. It need not be a replica. */
  readonly nodeId: string;
  /** The queue in which this node's comparisons wait, so that only one runs at a time. */
  readonly exchangeQueue: ExchangeQueue;
}

export interface VerifyOptions {
  readonly deadlineMs: number;
  /** Maximum number of keys in the report; all are counted. */
  readonly maxKeys: number;
  /**
   * A replica that does not respond to a request within this time gets no more requests, and is
   * reported as not compared.
   */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly onProgress: (progress: VerifyProgress) => void;
}

export interface VerifyProgress {
  /** Pairs of replicas to be compared. */
  readonly comparisons: number;
  readonly done: number;
  /** Keys that seem to differ so far. */
  readonly candidates: number;
}

export interface VerifyReport {
  /** Partitions whose replicas were all compared with each other, out of 256. */
  readonly partitionsCompared: number;
  /** Replicas that could not be compared, or only partly. */
  readonly uncompared: readonly UncomparedReplica[];
  /** The number of keys on which replicas differ. `partitionsDiffering` counts their partitions. */
  readonly differing: number;
  readonly partitionsDiffering: number;
  /** Some of these keys, in no particular order. */
  readonly keys: readonly KeyCopies[];
}

export interface UncomparedReplica {
  readonly nodeId: string;
  readonly partitions: number;
  /** A human-readable explanation. */
  readonly reason: string;
}

/**
 * Compares all replicas of all partitions without changing anything. Hash trees locate the
 * differences, so the cost depends on how much differs, not on the amount of data. Rejects only if
 * the exchange queue does.
 */
export function verify(ports: VerifyPorts, options: VerifyOptions): Promise<VerifyReport> {
  return ports.exchangeQueue.enqueue(
    (_, signal) => new Verification(ports, options, signal).run(),
    options.signal,
  );
}

/** Two replicas, and the partitions that both have. */
interface Pair {
  readonly base: Peer;
  readonly other: Peer;
  readonly partitions: number[];
}

class Verification {
  readonly #placement: Placement;
  /** Keys that appear to differ, as Latin-1 strings. */
  readonly #candidates = new Set<string>();
  /** By node: the partitions that could not be compared, and the first reason. */
  readonly #uncompared = new Map<
    string,
    { readonly partitions: Set<number>; readonly reason: string }
  >();
  /** The nodes that failed and get no more requests, each with the reason. */
  readonly #failedNodes = new Map<string, string>();
  /** The deadline of the first phase, which leaves time to read the candidates again. */
  readonly #compareUntilMs: number;
  readonly #timeoutMs: number;
  #differingKeyCount = 0;
  readonly #partitionsDiffering = new Set<number>();

  constructor(
    private readonly ports: VerifyPorts,
    private readonly options: VerifyOptions,
    private readonly signal: AbortSignal,
  ) {
    this.#placement = ports.placement();
    const { deadlineMs, timeoutMs } = options;
    this.#timeoutMs = timeoutMs;
    // Reserve time for the second phase, but never more than half of the remaining time.
    const halfMs = (deadlineMs - ports.clock.monotonicMs()) / 2;
    this.#compareUntilMs = deadlineMs - Math.min(RECHECK_DELAY_MS + RECHECK_BUDGET_MS, halfMs);
  }

  async run(): Promise<VerifyReport> {
    let partitions = Array.from({ length: PARTITIONS }, (_, partition) => partition);
    // Each pass returns the partitions whose base failed. The next pass gives them another base.
    while (partitions.length > 0) partitions = await this.#compareAll(this.#buildPairs(partitions));
    const keys = await this.#recheckCandidates();
    const incomplete = [...this.#uncompared.values()].flatMap((found) => [...found.partitions]);
    return {
      partitionsCompared: PARTITIONS - new Set(incomplete).size,
      uncompared: [...this.#uncompared]
        .map(([nodeId, found]) => ({
          nodeId,
          partitions: found.partitions.size,
          reason: found.reason,
        }))
        .sort((a, b) => (a.nodeId < b.nodeId ? -1 : 1)),
      differing: this.#differingKeyCount,
      partitionsDiffering: this.#partitionsDiffering.size,
      keys,
    };
  }

  /** Compares the pairs. Returns the partitions whose base failed, which must be paired again. */
  async #compareAll(pairs: readonly Pair[]): Promise<number[]> {
    const toRetry = new Set<number>();
    for (const [done, pair] of pairs.entries()) {
      this.#reportProgress(pairs.length, done);
      const { base, other, partitions } = pair;
      const reason = this.#hasAnyFailed(base, other) ? undefined : await this.#compare(pair);
      // Blame the nodes that have failed. If neither has, but the comparison is incomplete (for
      // example, it ran out of time), report `other` as not compared.
      const failedPeers = [base, other].filter((peer) => this.#hasAnyFailed(peer));
      for (const { nodeId } of failedPeers) {
        this.#markUncompared(nodeId, partitions, this.#failedNodes.get(nodeId) as string);
      }
      if (reason !== undefined && failedPeers.length === 0)
        this.#markUncompared(other.nodeId, partitions, reason);
      if (failedPeers.includes(base)) for (const partition of partitions) toRetry.add(partition);
    }
    this.#reportProgress(pairs.length, pairs.length);
    return [...toRetry];
  }

  #hasAnyFailed(...peers: readonly Peer[]): boolean {
    return peers.some(({ nodeId }) => this.#failedNodes.has(nodeId));
  }

  /**
   * Pairs each replica of a partition with one base, which is this node if possible and otherwise
   * the first available replica. Disconnected replicas are recorded as not compared.
   */
  #buildPairs(partitions: readonly number[]): readonly Pair[] {
    const pairs = new Map<string, Pair>();
    const disconnected = new Map<string, number[]>();
    for (const partition of partitions) {
      const peers = this.#replicasOf(partition).filter(
        ({ nodeId }) => !this.#failedNodes.has(nodeId),
      );
      const connected = peers.filter(({ peer }) => peer?.connected === true);
      const [first] = connected;
      const base = connected.find(({ nodeId }) => nodeId === this.ports.nodeId) ?? first;
      for (const { nodeId, peer } of peers) {
        if (peer?.connected !== true) {
          disconnected.set(nodeId, [...(disconnected.get(nodeId) ?? []), partition]);
        } else if (base?.peer !== undefined && peer !== base.peer) {
          const name = `${base.nodeId} ${nodeId}`;
          const pair = pairs.get(name) ?? { base: base.peer, other: peer, partitions: [] };
          pairs.set(name, pair);
          pair.partitions.push(partition);
        }
      }
    }
    for (const [nodeId, missed] of disconnected) {
      const reason = this.ports.peerOf(nodeId)?.unavailable?.message ?? 'not connected';
      this.#markUncompared(nodeId, missed, reason);
    }
    return [...pairs.values()];
  }

  #replicasOf(partition: number): { readonly nodeId: string; readonly peer: Peer | undefined }[] {
    const { members, preference } = this.#placement;
    // `preference` lists each partition's replicas, as indexes into `members`.
    return (preference[partition] as readonly number[]).map((index) => {
      const { id } = members[index] as { readonly id: string };
      return { nodeId: id, peer: this.ports.peerOf(id) };
    });
  }

  /**
   * Compares one pair, and retries a busy replica until the deadline. Returns undefined on success,
   * and otherwise the reason. Adds a replica that fails to `#failedNodes`.
   */
  async #compare({ base, other, partitions }: Pair): Promise<string | undefined> {
    const { clock, timers, nodeId } = this.ports;
    const deadlineMs = this.#compareUntilMs;
    // A pacer throttles a comparison. This one never pauses.
    const pace = new Pacer(clock, timers, /* isBusy */ () => false, /* pauseRatio */ 0);
    for (;;) {
      const session = new ComparisonSession({
        placementVersion: this.#placement.version,
        keyGroups: this.ports.keyGroups,
        from: nodeId,
        self: base,
        peer: other,
        clock,
        timers,
        pace,
        deadlineMs,
        signal: this.signal,
        timeoutMs: this.#timeoutMs,
      });
      await compareReplicas(session, toPartitionSet(partitions), {
        // Compare full digests, so that no difference is missed.
        exact: true,
        // Skip the second comparison of the trees. `#recheckCandidates` does the recheck instead.
        recheckMs: 0,
        onDifferences: async (_, { keys, corrupt }) => {
          for (const { key } of keys) this.#addCandidate(key);
          for (const key of corrupt) this.#addCandidate(key);
        },
        onUnreadable: (partition, unreadable, reason) =>
          this.#markUncompared(unreadable, [partition], reason),
      });
      // If the session has already ended early, `finish` returns that outcome instead.
      const { end, reason } = session.finish({ end: 'complete' });
      if (end === 'complete') return undefined;
      if (session.failedNodeId !== undefined) this.#failedNodes.set(session.failedNodeId, reason);
      if (end !== 'busy') return reason;
      if (clock.monotonicMs() + BUSY_PAUSE_MS >= deadlineMs) return reason;
      await sleep(timers, BUSY_PAUSE_MS);
    }
  }

  #addCandidate(key: Uint8Array): void {
    if (this.#candidates.size < MAX_CANDIDATES) this.#candidates.add(toLatin1(key));
    else this.#countDifference(partitionOf(hashKey(key, this.ports.keyGroups)));
  }

  #countDifference(partition: number): void {
    this.#differingKeyCount += 1;
    this.#partitionsDiffering.add(partition);
  }

  /** Reads the candidate keys again, counts those that still differ, and returns some of them. */
  async #recheckCandidates(): Promise<readonly KeyCopies[]> {
    const { maxKeys } = this.options;
    const reported: KeyCopies[] = [];
    if (this.#candidates.size === 0) return reported;
    await sleep(this.ports.timers, RECHECK_DELAY_MS);
    const keys = [...this.#candidates].map((name) => Buffer.from(name, 'latin1'));
    const { deadlineMs } = this.options;
    const ports: VerifyPorts = {
      ...this.ports,
      peerOf: (id) => (this.#failedNodes.has(id) ? undefined : this.ports.peerOf(id)),
    };
    const limits = { deadlineMs, timeoutMs: this.#timeoutMs, signal: this.signal };
    for await (const copies of readCopies(ports, keys, limits)) {
      this.#recordFailedReads(copies);
      if (!copiesDiffer(copies)) continue;
      this.#countDifference(copies.partition);
      if (reported.length < maxKeys) reported.push(copies);
    }
    return reported;
  }

  /**
   * Records failed reads. A replica that could not be read again may still differ, so it counts as
   * not compared.
   */
  #recordFailedReads({ partition, copies }: KeyCopies): void {
    for (const { node, response } of copies) {
      if (!isReplicaFailure(response) || response.code === 'RECORD_CORRUPT') continue;
      const reason = this.#failedNodes.get(node) ?? `${node}: ${response.message}`;
      // A node that refused the read is still responding, so it is asked for the other keys.
      if (response.kind !== 'refused') this.#failedNodes.set(node, reason);
      this.#markUncompared(node, [partition], reason);
    }
  }

  #markUncompared(nodeId: string, partitions: readonly number[], reason: string): void {
    const uncompared = this.#uncompared.get(nodeId) ?? { partitions: new Set(), reason };
    this.#uncompared.set(nodeId, uncompared);
    for (const partition of partitions) uncompared.partitions.add(partition);
  }

  #reportProgress(comparisons: number, done: number): void {
    this.options.onProgress({ comparisons, done, candidates: this.#candidates.size });
  }
}
