import { partitionSetOf } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { isSynced } from '../../core/members/sources.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { isSource } from '../../core/members/partition-states.js';
import { isAtOrBelow } from '../../core/records/horizon.js';
import { compareRecords, versionOf } from '../../core/records/record.js';
import { encodeVersion } from '../../core/records/version.js';
import { readFrom, type Peer } from '../../io/messages/peer.js';
import { forEachAtOnce, untilAborted, type Blocked } from '../loop.js';
import { exchange } from '../anti-entropy/exchange.js';
import type { KeyDifference } from '../anti-entropy/key-difference.js';
import type { ListExchange } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';
import { AdaptiveTimeout } from './adaptive-timeout.js';

const COMPARE_MS = 10 * 60_000;
const KEY_MS = 2_000;
/** With more differences than this, partitions with refused copies are compared again. */
const MAX_NOTED = 4_096;

/**
 * After a switch, takes over whatever any former replica has. Otherwise a write that one change
 * leaves on a minority could be lost by the next one.
 */
export class FinalSync {
  #signal: AbortSignal | undefined;
  /** The partitions that have been read, by source. */
  readonly #read = new Map<string, Set<number>>();
  readonly #timeout: AdaptiveTimeout;

  constructor(
    private readonly ports: MemberPorts,
    private readonly lists: ListExchange,
  ) {
    this.#timeout = new AdaptiveTimeout(ports.clock);
  }

  /** Continues where the last call with this signal ended. */
  async run(layout: Layout, signal: AbortSignal): Promise<Blocked | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId } = replica;
    if (signal !== this.#signal) this.#read.clear();
    this.#signal = signal;
    const moving = replica.list.partitions((state, at) => state === 'held' && layout.isMoving(at));
    if (moving.length === 0) return undefined;
    const sources = [...new Set(idsOf(moving.flatMap((at) => layout.formerOf(at))))].sort();
    const reports = await untilAborted(this.lists.collectReports(layout, sources), signal);
    const unread: string[] = [];
    const readAll = async (id: string): Promise<void> => {
      signal.throwIfAborted();
      const source = peerOf(id);
      const read = this.#read.get(id) ?? new Set();
      this.#read.set(id, read);
      const open = moving.filter(
        (at) => !read.has(at) && layout.formerOf(at).some((former) => former.id === id),
      );
      if (source === undefined || open.length === 0) return;
      const able = open.filter((at) => isSource(reports.get(id)?.places[at]));
      const taken = able.length === 0 ? [] : await this.#pull(layout, source, able, signal);
      for (const partition of taken) read.add(partition);
      if (taken.length < open.length) unread.push(id);
    };
    await untilAborted(forEachAtOnce(sources, layout.list.replication, readAll), signal);
    const isDone = moving.every((partition) =>
      isSynced({
        layout,
        partition,
        nodeId,
        hasRead: (id) => this.#read.get(id)?.has(partition) === true,
        stateOf: (id) => reports.get(id)?.places[partition],
      }),
    );
    return isDone
      ? undefined
      : { blocked: `it has yet to compare its records with ${unread.sort().join(', ')}` };
  }

  /** Returns the partitions in which this replica now has all that the source had. */
  async #pull(
    layout: Layout,
    source: Peer,
    partitions: readonly number[],
    signal: AbortSignal,
  ): Promise<number[]> {
    const { replica: self, clock, timers } = this.ports;
    const noted: KeyDifference[] = [];
    const ports = { self, clock, timers, placementVersion: () => layout.placement.version };
    const from = this.#timeout.wrap(source, layout.list.version);
    const result = await exchange(ports, from, partitionSetOf(partitions), {
      deadlineMs: clock.monotonicMs() + COMPARE_MS,
      copies: 'pull',
      recheckMs: 0,
      exact: true,
      signal,
      onDifference(_, difference) {
        if (difference.winner === 'theirs' && noted.length < MAX_NOTED) noted.push(difference);
      },
    });
    if (result.end !== 'complete') return [];
    const taken = new Set(partitions);
    for (const { partition, corrupt, keptOut } of result.differences) {
      if (corrupt + keptOut === 0) continue;
      const keys = noted.filter(({ keyHash }) => partitionOf(keyHash) === partition);
      const areTaken = await Promise.all(keys.map((key) => this.#hasOrSettles(layout, key)));
      if (corrupt > 0 || noted.length === MAX_NOTED || areTaken.includes(false))
        taken.delete(partition);
    }
    return [...taken];
  }

  /**
   * Whether this replica no longer needs the record. If a promise keeps the copy out, or the source
   * is in doubt of it, a round above it decides the key. Below a sealed horizon, all replicas were
   * found equal.
   */
  async #hasOrSettles(layout: Layout, { key, keyHash, header }: KeyDifference): Promise<boolean> {
    const { replica, clock, settle } = this.ports;
    if (isAtOrBelow(header, replica.horizons.of(partitionOf(keyHash)).sealed)) return true;
    const deadlineMs = clock.monotonicMs() + KEY_MS;
    const placementVersion = layout.placement.version;
    const own = await readFrom(replica, 'header', { key, keyHash, deadlineMs, placementVersion });
    if (own.kind === 'found' && compareRecords(own.header, header) >= 0) return true;
    await settle(key, encodeVersion(versionOf(header)), deadlineMs);
    return false;
  }
}
