import { NO_BYTES } from '../../core/bytes.js';
import { toPartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { invariant } from '../../core/invariant.js';
import { isSynced } from '../../core/members/sources.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { isSource } from '../../core/members/partition-states.js';
import { missesWrite } from '../../core/paxos/missed-write.js';
import { isAtOrBelow } from '../../core/records/horizon.js';
import {
  compareRecords,
  haveSameHeader,
  isPlainRecord,
  versionOf,
} from '../../core/records/record.js';
import { encodeVersion } from '../../core/records/version.js';
import { readFromPeer, type Peer } from '../../io/messages/peer.js';
import { forEachConcurrently, untilAborted, type BlockedReason } from '../loop.js';
import { isUsableResponse } from '../repair-source.js';
import { runExchange } from '../anti-entropy/exchange.js';
import type { KeyDifference } from '../anti-entropy/key-difference.js';
import type { ListExchange } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';
import { AdaptiveTimeout } from './adaptive-timeout.js';

const COMPARE_TIMEOUT_MS = 10 * 60_000;
const KEY_TIMEOUT_MS = 2_000;
const CONCURRENT_KEYS = 64;
/**
 * The maximum number of keys that `#pull` remembers as newer on the source. Beyond that, it cannot
 * verify a partition in which a copy was rejected, and leaves it for the next attempt.
 */
const MAX_NEWER_KEYS = 4_096;

/** The plain writes of a source that a round's record on this replica may miss. */
class SourceWrites {
  /** `write` is the header of the source's record. */
  readonly keys: (KeyDifference & { readonly write: Uint8Array })[] = [];
  /** The partitions that are left to the next attempt, to bound the memory. */
  readonly postponed = new Set<number>();
  readonly #listed = new Set<number>();

  add(partition: number, difference: KeyDifference): void {
    const { winner, header, olderHeader } = difference;
    // A newer write counts too, because a round's record may get here before its copy.
    const write = winner === 'theirs' ? header : olderHeader;
    if (write === undefined || !isPlainRecord(write)) return;
    if (winner === 'own' && isPlainRecord(header)) return;
    const hasRoom = this.keys.length < MAX_NEWER_KEYS;
    if (hasRoom) this.#listed.add(partition);
    // An older write differs again in the next attempt, so its partition must be listed as a whole.
    const mustList = winner === 'own' && this.#listed.has(partition);
    if (hasRoom || mustList) this.keys.push({ ...difference, write });
    else this.postponed.add(partition);
  }
}

/**
 * The last step of a membership change, which runs after requests have switched to the new
 * replicas. A write may be on only a minority of the new replicas, and the next change could remove
 * exactly those. So each new replica pulls whatever is newer on the former replicas, its *sources*:
 *
 * 1. `run` asks the sources which partitions they have (`collectReports`).
 * 2. `#pull` runs a one-way anti-entropy exchange with each source.
 * 3. If a copy was rejected, `#settleIfMissing` has a Paxos round decide the key.
 * 4. `#takeOverWrite` saves a source's plain write that a round on the new replicas has missed.
 * 5. `run` checks that every partition was copied from enough sources (`isSynced`).
 */
export class FinalSync {
  /** The signal of the last attempt. A different one means that the work was restarted. */
  #signal: AbortSignal | undefined;
  /** By former replica: the partitions that have been copied from it completely. */
  readonly #copiedBySource = new Map<string, Set<number>>();
  /** Shortens the timeouts of calls to the sources, so that a lost call is retried soon. */
  readonly #timeout: AdaptiveTimeout;

  constructor(
    private readonly ports: MemberPorts,
    private readonly lists: ListExchange,
  ) {
    this.#timeout = new AdaptiveTimeout(ports.clock);
  }

  /**
   * Makes one attempt. Call it again until it returns undefined. A different `signal` discards the
   * progress so far.
   */
  async run(layout: Layout, signal: AbortSignal): Promise<BlockedReason | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId } = replica;
    invariant(layout.list.before !== undefined, 'the final sync would run before the switch');
    if (signal !== this.#signal) this.#copiedBySource.clear();
    this.#signal = signal;
    // The partitions that this node serves ('held'), and whose replicas have changed.
    const moving = replica.memberList.partitions(
      (state, candidate) => state === 'held' && layout.isMoving(candidate),
    );
    if (moving.length === 0) return undefined;
    const sources = [
      ...new Set(idsOf(moving.flatMap((candidate) => layout.formerReplicasOf(candidate)))),
    ].sort();
    const reports = await untilAborted(this.lists.collectReports(layout, sources), signal);
    const unfinished: string[] = [];
    const copyFrom = async (id: string): Promise<void> => {
      signal.throwIfAborted();
      const source = peerOf(id);
      const copied = this.#copiedBySource.get(id) ?? new Set();
      this.#copiedBySource.set(id, copied);
      const pending = moving.filter(
        (candidate) =>
          !copied.has(candidate) && idsOf(layout.formerReplicasOf(candidate)).includes(id),
      );
      if (source === undefined || pending.length === 0) return;
      // The partitions whose data the source reports that it has.
      const available = pending.filter((candidate) =>
        isSource(reports.get(id)?.partitionStates[candidate]),
      );
      const done =
        available.length === 0 ? [] : await this.#pull(layout, source, available, signal);
      for (const partition of done) copied.add(partition);
      if (done.length < pending.length) unfinished.push(id);
    };
    const concurrency = layout.list.replication;
    await untilAborted(forEachConcurrently(sources, concurrency, copyFrom), signal);
    // `isSynced` has two conditions. Every majority of the former replicas must include a copied
    // source. And every source that has the data must have been copied, unless it was declared
    // dead.
    const isDone = moving.every((partition) =>
      isSynced({
        layout,
        partition,
        nodeId,
        hasCopiedFrom: (id) => this.#copiedBySource.get(id)?.has(partition) === true,
        stateOf: (id) => reports.get(id)?.partitionStates[partition],
      }),
    );
    if (isDone) return undefined;
    return { blocked: `it has yet to compare its records with ${unfinished.sort().join(', ')}` };
  }

  /**
   * Pulls newer records from one source. Returns the partitions in which this replica now has
   * everything that the source had.
   */
  async #pull(
    layout: Layout,
    source: Peer,
    partitions: readonly number[],
    signal: AbortSignal,
  ): Promise<number[]> {
    const { replica: self, clock, timers } = this.ports;
    const newerOnSource: KeyDifference[] = [];
    const sourceWrites = new SourceWrites();
    const ports = {
      self,
      keyGroups: self.keyGroups,
      clock,
      timers,
      placementVersion: () => layout.placement.version,
    };
    const from = this.#timeout.wrap(source, layout.list.version);
    const result = await runExchange(ports, from, toPartitionSet(partitions), {
      deadlineMs: clock.monotonicMs() + COMPARE_TIMEOUT_MS,
      onlyPulls: true,
      // Copy differences without waiting to confirm them, and compare full digests.
      recheckMs: 0,
      exact: true,
      signal,
      onDifference(partition, difference) {
        sourceWrites.add(partition, difference);
        if (difference.winner === 'theirs' && newerOnSource.length < MAX_NEWER_KEYS)
          newerOnSource.push(difference);
      },
    });
    if (result.end !== 'complete') return [];
    const done = new Set(partitions.filter((partition) => !sourceWrites.postponed.has(partition)));
    for (const { partition, corrupt, rejected } of result.differences) {
      if (corrupt + rejected === 0) continue;
      // The result counts the failed copies, but does not name their keys. So check every key that
      // was newer on the source.
      const keys = newerOnSource.filter(({ keyHash }) => partitionOf(keyHash) === partition);
      const arePresent = await Promise.all(keys.map((key) => this.#settleIfMissing(layout, key)));
      const mayHaveUncheckedKeys = newerOnSource.length === MAX_NEWER_KEYS;
      const wasAnyMissing = arePresent.includes(false);
      if (corrupt > 0 || mayHaveUncheckedKeys || wasAnyMissing) done.delete(partition);
    }
    await forEachConcurrently(sourceWrites.keys, CONCURRENT_KEYS, async (difference) => {
      signal.throwIfAborted();
      const partition = partitionOf(difference.keyHash);
      if (!(await this.#takeOverWrite(layout, from, difference))) done.delete(partition);
    });
    return [...done];
  }

  /**
   * Returns true unless this replica's record misses the source's plain write. Otherwise it runs a
   * round with that write and returns false, because a former replica can no longer defend it.
   */
  async #takeOverWrite(
    layout: Layout,
    source: Peer,
    { key, keyHash, header, write }: SourceWrites['keys'][number],
  ): Promise<boolean> {
    const { replica, clock, settle } = this.ports;
    const deadlineMs = clock.monotonicMs() + KEY_TIMEOUT_MS;
    const call = { key, keyHash, deadlineMs, placementVersion: layout.placement.version };
    // Returns no bytes for an absent key, and undefined if the read fails.
    const readRecord = async (peer: Peer): Promise<Uint8Array | undefined> => {
      const response = await readFromPeer(peer, 'record', call);
      if (!isUsableResponse(response, keyHash)) return undefined;
      return response.kind === 'found' ? response.record : NO_BYTES;
    };
    const own = await readRecord(replica);
    if (own !== undefined && (own.length === 0 || !missesWrite(own, write))) return true;
    const record = await readRecord(source);
    // A source that is still a replica may have a newer record by now, even above the round's ballot.
    if (record !== undefined && haveSameHeader(record, write))
      await settle(key, encodeVersion(versionOf(header)), deadlineMs, record);
    return false;
  }

  /**
   * Returns true if this replica already has the source's record. Otherwise it runs a Paxos round
   * on the key and returns false. The next attempt then compares the round's result.
   *
   * A Paxos promise can block the copy: either this replica rejects the record, or the source
   * withholds it. Only a Paxos round can decide such a key.
   */
  async #settleIfMissing(layout: Layout, difference: KeyDifference): Promise<boolean> {
    const deadlineMs = this.ports.clock.monotonicMs() + KEY_TIMEOUT_MS;
    if (await this.#hasRecord(layout, difference, deadlineMs)) return true;
    const { key, header } = difference;
    // The round's ballot must be above the version of the source's record.
    await this.ports.settle(key, encodeVersion(versionOf(header)), deadlineMs);
    return false;
  }

  /**
   * Returns true if this replica has the source's record or a newer one. Also returns true if the
   * record is at or below the sealed horizon, up to which all replicas were already found equal.
   */
  async #hasRecord(
    layout: Layout,
    { key, keyHash, header }: KeyDifference,
    deadlineMs: number,
  ): Promise<boolean> {
    const { replica } = this.ports;
    if (isAtOrBelow(header, replica.horizons.of(partitionOf(keyHash)).sealed)) return true;
    const placementVersion = layout.placement.version;
    const own = await readFromPeer(replica, 'header', {
      key,
      keyHash,
      deadlineMs,
      placementVersion,
    });
    return own.kind === 'found' && compareRecords(own.header, header) >= 0;
  }
}
