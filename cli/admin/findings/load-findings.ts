// The rules of `kvctl doctor` for load and resources: overload, stuck transactions, slow disks, a
// blocked event loop, shortages of disk, files or memory, and hot keys. Each yields findings:
// problems with a code (`trouble`) and advice, which are warnings unless `fails` is set. Rules that
// need a rate compare a node's current status (`report`) with the one taken shortly before
// (`before`).

import { INODES_ADVICE } from '../../../src/io/observations.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { isTooSmall, memoryForStore, planMemory } from '../../../src/core/memory-plan.js';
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
import { canWrite, findUnlockFailure, RESTART_WAIT_TEXT } from '../stuck-transactions.js';
import { isDiskHung } from '../tolerance/availability.js';
import type { Finding } from '../verdict.js';

const MIB = 2 ** 20;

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
/** Replicas unlock a transaction's keys within seconds, unless they cannot learn its outcome. */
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
/**
 * A disk is reported if less than this share of its bytes or inodes is free. It is also reported if
 * its free bytes are less than twice the reserve, the free space at which the node stops accepting
 * new data.
 */
const MIN_FREE_DISK_SHARE = 0.1;
/** Open files and memory use are reported above these shares of their limits. */
const MAX_OPEN_FILES_SHARE = 0.8;
const MAX_MEMORY_SHARE = 0.85;

/** A finding whose node is filled in by the caller. */
type NodeFinding = Omit<Finding, 'node'>;

export function* checkLoad(status: ClusterStatus): Iterable<Finding> {
  const meanSyncsMs = listResponding(status).map(({ report: { load } }) => meanMs(load.disk.sync));
  // A mean that is missing or 0 means that no sync was measured, so that node is ignored.
  const bestSyncMs = Math.min(...meanSyncsMs.map((ms) => ms || Infinity));
  const slowSyncMs = Math.max(SLOW_SYNC_FACTOR * bestSyncMs, MIN_SLOW_SYNC_MS);
  for (const node of listResponding(status)) {
    const { load } = node.report;
    const findings = [...checkLoadShedding(node), ...checkStuckIntents(node, status)];
    findings.push(
      ...checkStalls(node, load, slowSyncMs),
      ...checkResources(node, load),
      ...checkMemorySetting(node, load),
    );
    yield* findings.map(({ trouble, ...rest }) => ({ trouble, node: node.id, ...rest }));
  }
  yield* checkHotKeys(status);
}

function* checkLoadShedding({ id, report, before, slow }: RespondingMember): Iterable<NodeFinding> {
  // `report.shed` counts the requests rejected because of overload since the node started.
  const shed = report.shed - (before ?? report).shed;
  if (shed === 0) return;
  // The node's slow-request report also lists its clients, the busiest first.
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

function* checkStuckIntents(
  { id, report }: RespondingMember,
  status: ClusterStatus,
): Iterable<NodeFinding> {
  const { intents, oldestIntentMs } = report.transactions;
  const unlockFailure = findUnlockFailure(report);
  if (unlockFailure === undefined && oldestIntentMs <= STUCK_INTENT_MS) return;
  const why = unlockFailure === undefined ? '' : ` It cannot unlock them: ${unlockFailure}.`;
  yield {
    trouble: 'transaction-stuck',
    fails: true,
    sentence: `On ${id}, transactions have held ${formatItems(intents, 'key')} for up to ${formatDuration(oldestIntentMs)}. Reads and writes of these keys can fail.${why}`,
    advice: adviseOnStuckIntents(status),
  };
}

function adviseOnStuckIntents({ nodes }: ClusterStatus): string {
  const missing = nodes.filter(({ report }) => !report);
  const unwritable = nodes.filter(({ report }) => report && !canWrite(report));
  const steps = [
    missing.length > 0 && `Bring ${idsOf(missing).join(', ')} back now. ${RESTART_WAIT_TEXT}`,
    unwritable.length > 0 && `Make ${idsOf(unwritable).join(', ')} accept writes again.`,
  ].filter((step) => step !== false);
  if (steps.length === 0) steps.push('Check that all nodes serve and reach each other.');
  return `${steps.join(' ')} \`kvctl explain KEY\` shows whether a key's transaction has committed.`;
}

/**
 * Reports a hung or slow disk, and a blocked event loop. `disk.committingMs` is how long the
 * current commit has been running, and `loop.worstMs` the longest event loop pause in the last
 * minute.
 */
function* checkStalls(
  node: RespondingMember,
  { disk, loop }: LoadStatus,
  slowSyncMs: number,
): Iterable<NodeFinding> {
  const { id } = node;
  // A pause of the event loop prolongs a commit too, and is not the disk's fault.
  const isCommitSlow = disk.committingMs > LONG_COMMIT_MS + loop.worstMs;
  const syncMs = isCommitSlow
    ? disk.committingMs
    : meanMs(computeRecentDurations(node, (load) => [load.disk.sync]));
  // A busy event loop notices the end of a sync late. Allow twice its mean delay for that.
  const lagMs = 2 * meanMs(computeRecentDurations(node, (load) => [load.loop.delay]));
  if (isDiskHung(node.report)) {
    yield {
      trouble: 'disk-hangs',
      fails: true,
      sentence: `The disk of ${id} has not responded for ${formatDuration(syncMs)}. It is not accepting writes.`,
      advice: 'Check the volume and the kernel log.',
    };
  } else if (syncMs > slowSyncMs + lagMs) {
    yield {
      trouble: 'disk-slow',
      sentence: `A disk sync on ${id} takes ${formatDuration(syncMs)}.`,
      advice: 'Check the volume and what else uses it.',
    };
  }
  if (loop.worstMs > BLOCKED_LOOP_MS) {
    yield {
      trouble: 'loop-blocked',
      sentence: `${id} was unresponsive for ${formatDuration(loop.worstMs)} in the last minute.`,
      advice: `Look for CPU limits or a paused machine, and for large requests: kvctl slow --node ${id}`,
    };
  }
}

function* checkResources(
  { id, report }: RespondingMember,
  { resources }: LoadStatus,
): Iterable<NodeFinding> {
  const minFreeBytes = Math.max(
    MIN_FREE_DISK_SHARE * resources.diskSizeBytes,
    2 * resources.diskReservedBytes,
  );
  if (resources.diskFreeBytes < minFreeBytes && report.state !== 'read-only') {
    yield {
      trouble: 'disk-full',
      sentence: `The disk of ${id} has only ${formatBytes(resources.diskFreeBytes)} of ${formatBytes(resources.diskSizeBytes)} free.${resources.diskReservedBytes > 0 ? ` It stops accepting new data at ${formatBytes(resources.diskReservedBytes)} free.` : ''}`,
      advice: 'Delete keys, free space, or enlarge the volume.',
    };
  }
  const { diskInodes, diskFreeInodes } = resources;
  if (diskFreeInodes < MIN_FREE_DISK_SHARE * diskInodes && report.state !== 'read-only') {
    yield {
      trouble: 'inodes-low',
      sentence: `The disk of ${id} has only ${formatCount(diskFreeInodes)} of ${formatCount(diskInodes)} inodes free. Without any, it stops accepting writes.`,
      advice: INODES_ADVICE,
    };
  }
  if (resources.maxFiles > 0 && resources.openFiles > MAX_OPEN_FILES_SHARE * resources.maxFiles) {
    const fails = resources.openFiles >= resources.maxFiles;
    yield {
      trouble: fails ? 'no-connections' : 'files-low',
      ...(fails && { fails }),
      sentence: `${id}${fails ? ' accepts no new connections: it' : ''} has ${resources.openFiles} of ${resources.maxFiles} files and connections open.`,
      advice: 'Raise LimitNOFILE.',
    };
  }
  for (const [what, used, limit, advice] of [
    ['memory', report.memoryBytes, resources.memoryLimitBytes, 'Give it more memory.'],
    [
      'heap',
      resources.heapBytes,
      resources.heapLimitBytes,
      'Raise --memory and the container limit. If you have set --max-old-space-size, remove it.',
    ],
  ] as const) {
    if (used <= MAX_MEMORY_SHARE * limit) continue;
    const sentence = `${id} uses ${formatBytes(used)} of its ${formatBytes(limit)} of ${what}.`;
    yield { trouble: 'memory-low', sentence, advice };
  }
}

/**
 * Reports three problems with `--memory`: it exceeds the machine's memory, the node uses more than
 * it allows, or it is too small for the store's indexes.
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
      sentence: `${id} is configured to use ${setting} of memory, but its container or machine has only ${formatBytes(resources.memoryLimitBytes)}.`,
      advice: 'Lower --memory, or give it more memory.',
    };
  }
  if (resources.memorySettingBytes > 0 && report.memoryBytes > resources.memorySettingBytes) {
    yield {
      trouble: 'memory-over',
      sentence: `${id} uses ${formatBytes(report.memoryBytes)} of memory, but its --memory setting is ${formatBytes(resources.memorySettingBytes)}.`,
      advice:
        'Raise --memory and the container limit, or use fewer connections. If the node is embedded, the memory of its application counts too.',
    };
  }
  const records = (report.contents?.keys ?? 0) + (report.contents?.tombstones ?? 0);
  // Two things need memory: LevelDB's block indexes and filters (`tableMemoryBytes`), and the
  // node's own index of keys, which has room for `indexCapacity` keys.
  const { memorySettingBytes, tableMemoryBytes, indexCapacity } = resources;
  const advice = `Start it with --memory ${memoryForStore(records, tableMemoryBytes) / MIB}MiB, and give its container twice as much.`;
  const isIndexFull = indexCapacity > 0 && records > indexCapacity;
  if (tableMemoryBytes > 0 && isTooSmall(planMemory(memorySettingBytes), tableMemoryBytes)) {
    yield {
      trouble: 'memory-small',
      sentence: `The ${setting} of memory of ${id} are too little for its store, whose block indexes and filters take ${formatBytes(tableMemoryBytes)}. The process and its buffers need nearly all the rest under load, so it may exceed its --memory.`,
      advice,
    };
  } else if (isIndexFull && report.storeReads - before.storeReads >= MIN_DISK_READS) {
    yield {
      trouble: 'memory-small',
      sentence: `${id} has ${formatItems(records, 'record')}, but its ${setting} of memory can index only ${formatCount(indexCapacity)}. Writes to the rest need a disk read first.`,
      advice,
    };
  }
}

/**
 * Reports hot keys. Each node samples its requests, and `slow.hotKeys` has the most frequent keys
 * among `slow.sampled` samples. Shares are computed over the whole cluster, because SDKs send a key
 * to one node, which would overstate its share.
 */
export function* checkHotKeys({ nodes }: ClusterStatus): Iterable<Finding> {
  const sampled = sum(nodes.map(({ slow }) => slow?.sampled ?? 0));
  const entries = nodes
    .flatMap(({ id, slow }) => (slow?.hotKeys ?? []).map((hot) => ({ ...hot, id })))
    .sort((a, b) => b.count - a.count);
  const totals = new Map<string, { node: string; total: number }>();
  for (const { id, key, count } of entries) {
    const text = bytesToDisplay(key);
    // Entries are sorted by count, so a key is attributed to the node that saw it most often.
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
