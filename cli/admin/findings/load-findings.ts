// The rules of `kvctl doctor` for load and resources: overload, stuck transactions, slow disks, a
// blocked event loop, shortages of disk, files or memory, and hot keys. Rules that need a rate
// compare a node's current status (`report`) with the one taken shortly before (`before`).

import { memoryForIndex, planMemory } from '../../../src/core/memory-plan.js';
import { meanMs, sum } from '../../../src/observe/histogram.js';
import type { LoadStatus } from '../../../src/wire/messages/reports.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { formatBytes, formatCount, formatDuration, formatItems } from '../../output/format.js';
import {
  computeRecentDurations,
  listResponding,
  type ClusterStatus,
  type RespondingMember,
} from '../cluster-status.js';
import { isDiskHung, type Finding } from '../verdict.js';

/**
 * A disk is slow if a sync takes this many times the mean sync time of the cluster's fastest disk.
 */
const SLOW_SYNC_FACTOR = 4;
/** Shorter syncs are never reported, however fast the other disks are. */
const MIN_SLOW_SYNC_MS = 50;
/**
 * If the commit in progress has run for longer, its duration is used in place of the mean sync
 * time.
 */
const LONG_COMMIT_MS = 1_000;
/**
 * Replicas resolve an intent (a transaction's provisional write) within seconds, unless they cannot
 * reach the transaction's decision record.
 */
const STUCK_INTENT_MS = 10_000;
/** A longer pause of the event loop is reported. */
const BLOCKED_LOOP_MS = 500;
/** With fewer disk reads between two statuses, more memory would help little. */
const MIN_DISK_READS = 100;
/**
 * A key is hot above this share of all requests. The top key of an ordinary Zipf distribution stays
 * below it.
 */
const HOT_KEY_MIN_SHARE = 0.15;
/** With fewer samples, the key has too few requests to matter. */
const HOT_KEY_MIN_SAMPLES = 50;

/** A finding whose node is filled in by the caller. */
type NodeFinding = Omit<Finding, 'node'>;

export function* checkLoad(status: ClusterStatus): Iterable<Finding> {
  const meanSyncsMs = listResponding(status).map(
    ({ report: { load } }) => load && meanMs(load.disk.sync),
  );
  const bestSyncMs = Math.min(...meanSyncsMs.map((ms) => ms || Infinity));
  const slowSyncMs = Math.max(SLOW_SYNC_FACTOR * bestSyncMs, MIN_SLOW_SYNC_MS);
  for (const node of listResponding(status)) {
    const { load } = node.report;
    const found = [...checkLoadShedding(node), ...checkStuckIntents(node)];
    if (load)
      found.push(
        ...checkStalls(node, load, slowSyncMs),
        ...checkResources(node, load),
        ...checkMemorySetting(node, load),
      );
    yield* found.map(({ trouble, ...rest }) => ({ trouble, node: node.id, ...rest }));
  }
  yield* checkHotKeys(status);
}

function* checkLoadShedding({ id, report, before, slow }: RespondingMember): Iterable<NodeFinding> {
  const shed = report.shed - (before ?? report).shed;
  if (shed === 0) return;
  const busiest = slow?.clients[0];
  const busiestClientText = busiest?.inFlight
    ? ` ${busiest.address} has the most requests in flight.`
    : '';
  yield {
    trouble: 'overloaded',
    fails: true,
    sentence: `${id} has just refused ${formatItems(shed, 'request')}.${busiestClientText}`,
    advice: 'Lower the concurrency of the clients.',
  };
}

function* checkStuckIntents({
  id,
  report: { transactions },
}: RespondingMember): Iterable<NodeFinding> {
  if (transactions === undefined || transactions.oldestIntentMs <= STUCK_INTENT_MS) return;
  const { intents, oldestIntentMs, obstacle } = transactions;
  const why = obstacle === '' ? '' : ` A decision cannot be reached: ${obstacle}.`;
  yield {
    trouble: 'transaction-stuck',
    fails: true,
    sentence: `On ${id}, transactions have held ${formatItems(intents, 'key')} for up to ${formatDuration(oldestIntentMs)}.${why}`,
    advice: 'Bring the missing nodes back. Until then, these keys take no writes.',
  };
}

function* checkStalls(
  node: RespondingMember,
  { disk, loop }: LoadStatus,
  slowSyncMs: number,
): Iterable<NodeFinding> {
  const { id } = node;
  const isCommitSlow = disk.committingMs > LONG_COMMIT_MS + loop.worstMs;
  const syncMs = isCommitSlow
    ? disk.committingMs
    : meanMs(computeRecentDurations(node, (load) => [load.disk.sync]));
  // A busy event loop notices the end of a sync late, which inflates the measured time by this
  // much.
  const lagMs = 2 * meanMs(computeRecentDurations(node, (load) => [load.loop.delay]));
  if (isDiskHung(node.report)) {
    yield {
      trouble: 'disk-hangs',
      fails: true,
      sentence: `The disk of ${id} has not answered for ${formatDuration(syncMs)}. It takes no writes.`,
      advice: 'Check the volume, and the log of the kernel.',
    };
  } else if (syncMs > slowSyncMs + lagMs) {
    yield {
      trouble: 'disk-slow',
      sentence: `A sync takes ${id} ${formatDuration(syncMs)}.`,
      advice: 'Check the volume and what else uses it.',
    };
  }
  if (loop.worstMs > BLOCKED_LOOP_MS) {
    yield {
      trouble: 'loop-blocked',
      sentence: `${id} answered nothing for ${formatDuration(loop.worstMs)} in the last minute.`,
      advice: `Look for CPU limits or a paused machine, and for large requests: kvctl slow --node ${id}`,
    };
  }
}

function* checkResources(
  { id, report }: RespondingMember,
  { resources }: LoadStatus,
): Iterable<NodeFinding> {
  const minFreeBytes = Math.max(0.1 * resources.diskSizeBytes, 2 * resources.diskReservedBytes);
  if (resources.diskFreeBytes < minFreeBytes && report.state !== 'read-only') {
    yield {
      trouble: 'disk-full',
      sentence: `The disk of ${id} has only ${formatBytes(resources.diskFreeBytes)} of ${formatBytes(resources.diskSizeBytes)} free.${resources.diskReservedBytes > 0 ? ` It takes no new data once only ${formatBytes(resources.diskReservedBytes)} are.` : ''}`,
      advice: 'Delete keys, free space, or enlarge the volume.',
    };
  }
  if (resources.maxFiles > 0 && resources.openFiles > 0.8 * resources.maxFiles) {
    const fails = resources.openFiles >= resources.maxFiles;
    yield {
      trouble: fails ? 'no-connections' : 'files-low',
      ...(fails && { fails }),
      sentence: `${id}${fails ? ' takes no new connections: it' : ''} has ${resources.openFiles} of ${resources.maxFiles} files and connections open.`,
      advice: 'Raise LimitNOFILE.',
    };
  }
  for (const [what, used, limit, advice] of [
    ['memory', report.memoryBytes, resources.memoryLimitBytes, 'Give it more memory.'],
    [
      'heap',
      resources.heapBytes,
      resources.heapLimitBytes,
      'Raise --max-old-space-size in NODE_OPTIONS.',
    ],
  ] as const) {
    if (used <= 0.85 * limit) continue;
    const sentence = `${id} uses ${formatBytes(used)} of its ${formatBytes(limit)} of ${what}.`;
    yield { trouble: 'memory-low', sentence, advice };
  }
}

/**
 * Reports a `--memory` setting that exceeds the machine's, is exceeded by the node, or is too small
 * to index all keys.
 */
function* checkMemorySetting(
  node: RespondingMember,
  { resources }: LoadStatus,
): Iterable<NodeFinding> {
  const { id, report, before = report } = node;
  const setting = formatBytes(resources.memorySettingBytes);
  if (resources.memorySettingBytes > resources.memoryLimitBytes) {
    yield {
      trouble: 'memory-low',
      sentence: `${id} may take ${setting} of memory, but its container or machine has ${formatBytes(resources.memoryLimitBytes)}.`,
      advice: 'Lower --memory, or give it more.',
    };
  }
  if (resources.memorySettingBytes > 0 && report.memoryBytes > resources.memorySettingBytes) {
    yield {
      trouble: 'memory-over',
      sentence: `${id} uses ${formatBytes(report.memoryBytes)} of memory, but its setting is ${formatBytes(resources.memorySettingBytes)}.`,
      advice:
        'Raise --memory and its container, or use fewer connections. If the node is embedded, the memory of its application counts too.',
    };
  }
  const records = (report.contents?.keys ?? 0) + (report.contents?.tombstones ?? 0);
  const isIndexFull = resources.indexCapacity > 0 && records > resources.indexCapacity;
  if (!isIndexFull || report.storeReads - before.storeReads < MIN_DISK_READS) return;
  // Suggest enough memory to index 25% more keys than the node has now.
  const { indexBytes } = planMemory(resources.memorySettingBytes);
  const needed = memoryForIndex((1.25 * indexBytes * records) / resources.indexCapacity);
  yield {
    trouble: 'memory-small',
    sentence: `${id} has ${formatItems(records, 'record')}, and its ${setting} of memory index ${formatCount(resources.indexCapacity)}. Writes of the others must read the disk first.`,
    advice: `Start it with --memory ${needed / 2 ** 20}MiB.`,
  };
}

/**
 * Reports hot keys. Shares are computed over the whole cluster, because SDKs send a key to one
 * node, where its share is higher.
 */
export function* checkHotKeys({ nodes }: ClusterStatus): Iterable<Finding> {
  const sampled = sum(nodes.map(({ slow }) => slow?.sampled ?? 0));
  const entries = nodes
    .flatMap(({ id, slow }) => (slow?.hotKeys ?? []).map((hot) => ({ ...hot, id })))
    .sort((a, b) => b.count - a.count);
  const totals = new Map<string, { node: string; total: number }>();
  for (const { id, key, count } of entries) {
    const text = bytesToDisplay(key);
    const { node = id, total = 0 } = totals.get(text) ?? {};
    totals.set(text, { node, total: total + count });
  }
  for (const [key, { node, total }] of totals) {
    if (total < Math.max(HOT_KEY_MIN_SAMPLES, HOT_KEY_MIN_SHARE * sampled)) continue;
    yield {
      trouble: 'hot-key',
      node,
      sentence: `${Math.round((100 * total) / sampled)} % of the requests are for ${key}.`,
      advice: 'Cache it, or spread it over several keys.',
    };
  }
}
