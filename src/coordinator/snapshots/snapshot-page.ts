// Reads a snapshot, the state of the cluster as of one millisecond (its "moment"), page by page for
// a backup. Like a scan, it reads from a "cover": a set of nodes that includes a quorum of each
// partition's replicas.

import { NO_BYTES } from '../../core/bytes.js';
import { countPartitions } from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { isExpired } from '../../core/records/expiry.js';
import { hash32 } from '../../core/records/hash.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { headOf, isIntact, isTombstone } from '../../core/records/record.js';
import { isReserved } from '../../core/reserved-keys.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { isChangedAfter } from '../../core/scans/snapshot-moment.js';
import type { CoverPart, ScanCover } from '../../core/scans/scan-cover.js';
import { mergePages, type MergedRange, type MergePage } from '../../core/scans/scan-merge.js';
import { encodeScanToken } from '../../core/scans/scan-token.js';
import type { NodePage, NodeSnapshot } from '../../io/messages/link.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import { refused } from '../../replica/failure.js';
import type { CoordinatorContext } from '../context.js';
import { PageRace } from '../page-race.js';
import type { PeerState } from '../peer-state.js';
import type { RouteTable } from '../routes.js';
import { decodeResumeKey } from '../scan-operation.js';
import { getScanPlans } from '../scan-plan.js';
import { MAX_PAGE_BYTES } from '../../core/limits.js';
import { TICK_MS } from '../../core/load/tuning.js';

const SNAPSHOTS_UNSUPPORTED = refused('STALE', 'runs a release without snapshots');
/**
 * Replicas repair only their current data, so the backup must start again with a later snapshot.
 */
const DAMAGED = refused('STALE', 'has a damaged record in the snapshot, or has missed a change');

export interface SnapshotPageCall {
  readonly context: CoordinatorContext;
  readonly table: RouteTable;
  readonly request: NodeSnapshot;
  readonly deadlineMs: number;
}

type Failures = Map<PeerState, ReplicaFailure>;

/**
 * Reads one page of a snapshot from a majority of the replicas that hold it. The newest record of
 * each key wins, and no replica is repaired.
 *
 * One replica of each partition sends full records, and the others send only heads (the metadata
 * without the value). If only the head of a newest record arrived, all replicas are queried again
 * for full records.
 */
export async function readSnapshotPage(call: SnapshotPageCall): Promise<NodePage> {
  const { gte, lt, reverse, token, level } = call.request;
  if (reverse) throw invalidArgument('reverse', 'a snapshot is read in ascending order');
  if (level !== 'QUORUM') throw invalidArgument('consistency', 'a snapshot is read at QUORUM');
  const scope = { clusterId: call.context.clusterId, gte, lt, reverse };
  const from = token.length === 0 ? gte : keyAfter(decodeResumeKey(scope, token));
  const failures: Failures = new Map();
  const found =
    selectLiveEntries(call, await readCover(call, from, 'one-replica', failures)) ??
    // The first read lacked a value or had a damaged record.
    selectLiveEntries(call, await readCover(call, from, 'all-replicas', failures));
  if (found === undefined) throw new KvError('RECORD_CORRUPT', 'a replica sent a damaged record');
  const { entries, scannedTo } = found;
  const next = scannedTo === undefined ? NO_BYTES : encodeScanToken(scope, scannedTo);
  return { kind: 'page', entries, token: next, momentMs: call.request.momentMs };
}

/**
 * Reads and merges the pages of a cover, retrying without failed nodes until one cover succeeds or
 * none is left. `fullRecordsFrom` says which replicas of each partition send full records.
 */
function readCover(
  call: SnapshotPageCall,
  gte: Uint8Array,
  fullRecordsFrom: 'one-replica' | 'all-replicas',
  failures: Failures,
): Promise<MergedRange> {
  const { clock, timers } = call.context;
  // `PageRace` hedges the read. If it waits only for nodes that are much slower than usual, it runs
  // this callback again in parallel, and passes those nodes as `overdue`. The first result wins.
  const pageRace = new PageRace<MergedRange>(call.context, async (race, overdue) => {
    for (;;) {
      // Each part is a node and the partitions to read from it. `assigned` maps each partition to
      // its parts.
      const { parts, assigned } = planCover(call, failures, overdue);
      const pages = await Promise.all(
        parts.map((part) =>
          requestPage(
            race,
            call,
            gte,
            fullRecordsFrom === 'all-replicas'
              ? { ...part, fullRecordPartitions: part.partitions }
              : part,
            failures,
          ),
        ),
      );
      if (pages.every((page) => page !== undefined))
        return mergePages(
          pages,
          assigned,
          /* reverse */ false,
          /* hasFullRecords */ true,
          call.context.keyGroups,
        );
    }
  });
  const stopTicks = timers.every(TICK_MS, () => pageRace.onTick(clock.monotonicMs()));
  return pageRace.result.finally(stopTicks);
}

/** Plans a cover without the failed and overdue nodes. Throws if too few replicas remain. */
function planCover(
  { table, context }: SnapshotPageCall,
  failures: Failures,
  overdue: readonly PeerState[],
): ScanCover {
  try {
    const excluded = new Map(
      [...failures.keys(), ...overdue].map((peer) => [peer, 'UNAVAILABLE'] as const),
    );
    const anyZone = '';
    return getScanPlans(table).getCover('QUORUM', anyZone, excluded, context.clock.monotonicMs());
  } catch (error) {
    if (failures.size === 0) throw error;
    const descriptions = [...failures].map(([{ nodeId }, { message }]) => `${nodeId}: ${message}`);
    // STALE means that a replica can never serve this snapshot, so the backup needs a new one.
    const isLost = [...failures.values()].some(({ code }) => code === 'STALE');
    throw new KvError(
      isLost ? 'STALE' : 'NO_QUORUM',
      `too few replicas can read the snapshot (${descriptions.join('; ')})`,
    );
  }
}

/**
 * Requests the page of one node. If that fails, adds the node to `failures` and returns undefined.
 */
async function requestPage(
  race: PageRace<MergedRange>,
  { table, request, deadlineMs }: SnapshotPageCall,
  gte: Uint8Array,
  { member, partitions, fullRecordPartitions }: CoverPart,
  failures: Failures,
): Promise<MergePage | undefined> {
  const { momentMs } = request;
  const node = table.members[member] as PeerState;
  // The node gets a share of the page's limits, in proportion to the partitions that it reads.
  const share = countPartitions(partitions) / PARTITIONS;
  const page = await race.scanReplica(
    node,
    {
      gte,
      lt: request.lt,
      reverse: false,
      limit: Math.ceil(request.limit * share),
      maxBytes: Math.ceil(MAX_PAGE_BYTES * share),
      partitions,
      whole: fullRecordPartitions,
      asDigest: false,
      placementVersion: table.placement.version,
      momentMs,
    },
    deadlineMs,
  );
  if (page.kind !== 'page') failures.set(node, page);
  // An earlier release ignores the moment, and sends its current data.
  else if (page.momentMs !== momentMs) failures.set(node, SNAPSHOTS_UNSUPPORTED);
  // Reserved keys are internal and are left out of the snapshot, so their damage does not matter.
  else if (!page.corrupt.every((key) => isReserved(key))) failures.set(node, DAMAGED);
  // `checked` lets the merge skip the checksums of records that did not cross the network.
  else return { ...page, checked: node.local };
  return undefined;
}

/**
 * Selects the keys that had a value at the snapshot's moment. Returns undefined if a record is
 * damaged or incomplete.
 */
function selectLiveEntries({ request }: SnapshotPageCall, { keys, scannedTo }: MergedRange) {
  const entries: KeyRecord[] = [];
  let bytes = 0;
  for (const { key, newest, isFullRecord, corrupt } of keys) {
    if (isReserved(key)) continue;
    if (corrupt || newest === undefined) return undefined;
    // A head passes the checksum only if it is the entire record. Otherwise the value is missing.
    if (!isFullRecord && !isIntact(hash32(key), newest)) return undefined;
    if (isTombstone(newest) || isExpired(newest, request.momentMs)) continue;
    bytes += key.length + newest.length;
    if (entries.length === request.limit || (bytes > MAX_PAGE_BYTES && entries.length > 0)) {
      return { entries, scannedTo: entries.at(-1)?.key };
    }
    // An incremental backup needs the value only if it changed after `valuesAfterMs`.
    const hasValue = !request.keysOnly && isChangedAfter(newest, request.valuesAfterMs);
    entries.push(new KeyRecord(key, hasValue ? newest : headOf(newest)));
  }
  return { entries, scannedTo };
}
