// Reads a snapshot page by page for a backup. Like a scan, it reads from a cover: a set of nodes
// that includes a quorum of each partition's replicas.

import { invalidArgument, KvError } from '../../core/errors.js';
import { isExpired } from '../../core/records/expiry.js';
import { hash32 } from '../../core/records/hash.js';
import { KeyRecord } from '../../core/records/key-record.js';
import {
  extendedHeaderOf,
  isIntact,
  isPlainRecord,
  isTombstone,
} from '../../core/records/record.js';
import { isReserved } from '../../core/reserved-keys.js';
import { compareKeys, lowerBound, type RangeBounds } from '../../core/scans/key-range.js';
import { isChangedAfter } from '../../core/scans/snapshot-time.js';
import { isBareVote } from '../../core/scans/snapshot-vote.js';
import type { CoverPart, ScanCover } from '../../core/scans/scan-cover.js';
import { mergePages, type MergedKey, type MergedRange } from '../../core/scans/scan-merge.js';
import type { NodePage } from '../../io/messages/link.js';
import type { ReplicaFailure, ReplicaPage, ScanResponse } from '../../io/messages/peer.js';
import { refused } from '../../replica/failure.js';
import { requestParts, type PartBounds } from '../scans/page-parts.js';
import { PageRace } from '../scans/page-race.js';
import { PageRange } from '../scans/page-range.js';
import type { PeerState } from '../peers/peer-state.js';
import { getScanPlans } from '../scans/scan-plan.js';
import { MAX_PAGE_BYTES } from '../../core/limits.js';
import { TICK_MS } from '../../core/load/tuning.js';
import { readDisputedKey } from './disputed-key.js';
import type { SnapshotPageCall } from './snapshot-page-call.js';

/**
 * The failure of a replica whose snapshot is damaged. Replicas repair only their current data, so
 * the backup must start again with a later snapshot.
 */
const DAMAGED = refused('STALE', 'has a damaged record in the snapshot');

const CONCURRENT_DISPUTES = 16;

/** The nodes that have failed while this page was read. Later covers leave them out. */
type Failures = Map<PeerState, ReplicaFailure>;

/**
 * Reads one page of a snapshot from a majority of the replicas that hold it. The newest record of
 * each key wins if it is a plain write, or all those replicas have it. Any other key is *disputed*.
 *
 * One replica of each partition sends full records, and the others send only extended headers. If
 * only the extended header of a newest record arrived, all replicas are queried again for full
 * records.
 */
export async function readSnapshotPage(call: SnapshotPageCall): Promise<NodePage> {
  const { gte, lt, reverse, token, level } = call.request;
  if (reverse) throw invalidArgument('reverse', 'a snapshot is read in ascending order');
  if (level !== 'QUORUM') throw invalidArgument('consistency', 'a snapshot is read at QUORUM');
  const scope = { clusterId: call.context.clusterId, gte, lt, reverse };
  const range = new PageRange(scope, token, getScanPlans(call.table, call.context.keyGroups));
  const failures: Failures = new Map();
  const found =
    (await selectLiveEntries(call, await readCover(call, range, 'one-replica', failures))) ??
    // The first read lacked a value or had a damaged record.
    (await selectLiveEntries(call, await readCover(call, range, 'all-replicas', failures)));
  if (found === undefined) throw new KvError('RECORD_CORRUPT', 'a replica sent a damaged record');
  const { entries, scannedTo } = found;
  const next = range.encodeToken(entries, scannedTo);
  return { kind: 'page', entries, token: next, snapshotMs: call.request.snapshotMs };
}

/**
 * Reads and merges the pages of a cover, retrying without failed nodes until one cover succeeds or
 * none is left. `fullRecordsFrom` says which replicas of each partition send full records.
 */
function readCover(
  call: SnapshotPageCall,
  { gte, lt }: RangeBounds,
  fullRecordsFrom: 'one-replica' | 'all-replicas',
  failures: Failures,
): Promise<MergedRange> {
  const { clock, timers, keyGroups } = call.context;
  const page = { gte, lt, reverse: false, limit: call.request.limit };
  // `PageRace` hedges the read. If it waits only for nodes that are much slower than usual, it runs
  // this callback again in parallel, and passes those nodes as `overdue`. The first result wins.
  const pageRace = new PageRace<MergedRange>(call.context, async (race, overdue) => {
    for (;;) {
      const cover = planCover(call, page, failures, overdue);
      const responses = await requestParts(cover, page, keyGroups, (index, bounds) => {
        const part = cover.parts[index] as CoverPart;
        const fullRecordPartitions =
          fullRecordsFrom === 'all-replicas' ? part.partitions : part.fullRecordPartitions;
        return requestPage(race, call, bounds, { ...part, fullRecordPartitions }, failures);
      });
      if (!responses.every((response) => response.kind === 'page')) continue;
      // `checked` lets the merge skip the checksums of records that did not cross the network.
      const pages = responses.map((response, index) => {
        const node = call.table.members[(cover.parts[index] as CoverPart).member] as PeerState;
        return { ...response, checked: node.local };
      });
      return mergePages(pages, cover.assigned, page.reverse, /* hasFullRecords */ true, keyGroups);
    }
  });
  const stopTicks = timers.every(TICK_MS, () => pageRace.onTick(clock.monotonicMs()));
  return pageRace.result.finally(stopTicks);
}

/** Plans a cover without the failed and overdue nodes. Throws if too few replicas remain. */
function planCover(
  { table, context }: SnapshotPageCall,
  range: RangeBounds,
  failures: Failures,
  overdue: readonly PeerState[],
): ScanCover {
  try {
    const excluded = new Map(
      [...failures.keys(), ...overdue].map((peer) => [peer, 'UNAVAILABLE'] as const),
    );
    const anyZone = '';
    const plans = getScanPlans(table, context.keyGroups);
    return plans.getCover(range, 'QUORUM', anyZone, excluded, context.clock.monotonicMs());
  } catch (error) {
    if (failures.size === 0) throw error;
    const descriptions = [...failures].map(([{ nodeId }, { message }]) => `${nodeId}: ${message}`);
    // STALE means that a replica can never serve this snapshot, so the backup needs a new one.
    const needsNewSnapshot = [...failures.values()].some(({ code }) => code === 'STALE');
    throw new KvError(
      needsNewSnapshot ? 'STALE' : 'NO_QUORUM',
      `too few replicas can read the snapshot (${descriptions.join('; ')})`,
    );
  }
}

/** Requests the page of one node. If that fails, adds the node to `failures`. */
async function requestPage(
  race: PageRace<MergedRange>,
  { table, request, deadlineMs }: SnapshotPageCall,
  bounds: PartBounds,
  { member, partitions, fullRecordPartitions }: CoverPart,
  failures: Failures,
): Promise<ScanResponse> {
  const { snapshotMs } = request;
  const node = table.members[member] as PeerState;
  const page = await race.scanReplica(
    node,
    {
      ...bounds,
      partitions,
      // The partitions for which the node sends full records.
      whole: fullRecordPartitions,
      asDigest: false,
      placementVersion: table.placement.version,
      snapshotMs,
    },
    deadlineMs,
  );
  if (page.kind !== 'page') failures.set(node, page);
  else if (hasDamage(page)) failures.set(node, DAMAGED);
  else return page;
  return failures.get(node) as ReplicaFailure;
}

/** `corrupt` also lists the keys with bare votes. Reserved keys are left out of the snapshot. */
function hasDamage({ corrupt, entries }: ReplicaPage): boolean {
  const hasBareVote = (key: Uint8Array): boolean => {
    const entry = entries[lowerBound(entries, key, (one) => one.key)];
    return entry !== undefined && compareKeys(entry.key, key) === 0 && isBareVote(entry.record);
  };
  return corrupt.some((key) => !isReserved(key) && !hasBareVote(key));
}

/** Only a record that a whole majority has is certain to have been chosen. */
function isDisputed({ key, newest, agreed, corrupt }: MergedKey): boolean {
  return !agreed && (corrupt || !isPlainRecord(newest as Uint8Array)) && !isReserved(key);
}

/**
 * Selects the keys that had a value at the snapshot time. Returns undefined if a record is damaged
 * or incomplete.
 */
async function selectLiveEntries(call: SnapshotPageCall, { keys, scannedTo }: MergedRange) {
  const { request } = call;
  const entries: KeyRecord[] = [];
  let bytes = 0;
  const disputed = keys.filter(isDisputed);
  // The records of the next disputed keys. They are read a few at a time, because they may be large.
  let decided: (Uint8Array | undefined)[] = [];
  const { clock } = call.context;
  const lastDisputeMs = (clock.monotonicMs() + call.deadlineMs) / 2;
  for (const [index, merged] of keys.entries()) {
    const { key, isFullRecord } = merged;
    let { newest } = merged;
    if (isReserved(key)) continue;
    if (isDisputed(merged)) {
      if (decided.length === 0) {
        // A replica that is far behind makes many disputes. The next page continues with them.
        if (index > 0 && clock.monotonicMs() > lastDisputeMs)
          return { entries, scannedTo: keys[index - 1]?.key };
        const next = disputed.splice(0, CONCURRENT_DISPUTES);
        decided = await Promise.all(next.map((one) => readDisputedKey(call, one.key)));
      }
      newest = decided.shift();
    } else if (!isFullRecord && !isIntact(hash32(key), newest as Uint8Array)) {
      // An extended header passes the checksum only if it is the entire record. Otherwise the value
      // is missing.
      return undefined;
    }
    if (newest === undefined || isTombstone(newest) || isExpired(newest, request.snapshotMs))
      continue;
    bytes += key.length + newest.length;
    if (entries.length === request.limit || (bytes > MAX_PAGE_BYTES && entries.length > 0)) {
      return { entries, scannedTo: entries.at(-1)?.key };
    }
    // An incremental backup needs the value only if it changed after `valuesAfterMs`.
    const hasValue = !request.keysOnly && isChangedAfter(newest, request.valuesAfterMs);
    entries.push(new KeyRecord(key, hasValue ? newest : extendedHeaderOf(newest)));
  }
  return { entries, scannedTo };
}
