// The web console's `copies` and `value` calls, which show what each replica stores for one key.

import { asBuffer } from '../../src/core/bytes.js';
import { KvError } from '../../src/core/errors.js';
import { formatVersion, type Version } from '../../src/core/records/version.js';
import { sum } from '../../src/observe/histogram.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { findWinner } from '../../src/wire/messages/explanation.js';
import type { ExplainedReplica } from '../../src/wire/messages/reports.js';
import { hasReportedCopy, checkCopies } from '../admin/gather-copies.js';
import { findKeyReplicas, type ObservedMember } from '../admin/cluster-status.js';
import { withNode } from '../admin/node-reports.js';
import type { Settings } from '../options/settings.js';
import type { KeyCopiesView, ReplicaCopyView, CallInput, VersionParts } from './api.js';
import type { ClusterPoller } from './cluster-poller.js';
import { listAnswering, rankNodes, requireNode } from './node-choice.js';
import { decodeKeyText } from './key-text.js';
import { reaches } from '../admin/peers.js';

/**
 * How long a node may wait for replicas across a network partition. Without this limit, a node that
 * has not noticed the partition yet would wait until the call's deadline. Shortening the deadline
 * instead would make the call fail on a busy machine.
 */
const PARTITIONED_WAIT_MS = 500;
/**
 * Limits how often the page refreshes a key's copies, because the nodes send each other entire
 * values to compare them. For example, three copies of 100 kB give a cooldown of 600 ms.
 */
const MAX_BYTES_PER_MS = 500;

/**
 * Returns the record that each replica stores. One replica, the coordinator, collects them all.
 * During a network partition it cannot reach every replica, but the console may reach both sides.
 * So the console also queries the disconnected replicas directly, and merges the results.
 */
export async function fetchCopies(
  poller: ClusterPoller,
  input: CallInput<'copies'>,
): Promise<KeyCopiesView> {
  const key = decodeKeyText(input.key);
  const status = await poller.recentStatus();
  const replicas = findKeyReplicas(status, key);
  const answering = await listAnswering(poller.settings, rankNodes(status, replicas));
  const coordinator = answering[0] as ObservedMember;
  const disconnected = answering.filter(
    ({ id }) => id !== coordinator.id && !reaches(coordinator, id),
  );
  const isAnyMissing = disconnected.length > 0 || answering.length < replicas.length;
  // The short wait is safe only if all round trips are much shorter than it.
  const isLowLatency = replicas.every(
    ({ roundTripMs = 0 }) => roundTripMs < PARTITIONED_WAIT_MS / 4,
  );
  const waitMs = isAnyMissing && isLowLatency ? PARTITIONED_WAIT_MS : Infinity;
  // `explain` makes a node collect the key's record from every replica that it can reach.
  const explain = (node: UnaryClient) => node.explain(key, waitMs);
  const [coordinatorReport, directReports] = await Promise.all([
    withNode(coordinator.endpoint, poller.settings, explain),
    queryReplicas(poller.settings, disconnected, explain).catch(() => []),
  ]);
  const directCopies = directReports.flatMap((report) => report.replicas.filter(hasReportedCopy));
  const copies = coordinatorReport.replicas
    .map((copy) =>
      hasReportedCopy(copy) ? copy : (directCopies.find(({ node }) => node === copy.node) ?? copy),
    )
    .sort((a, b) => a.node.localeCompare(b.node));
  // The winner is the copy that a read would return. The coordinator chose it without the directly
  // fetched copies, so choose again.
  const report = {
    ...coordinatorReport,
    replicas: copies,
    ...(directCopies.length > 0 && findWinner(copies)),
  };
  return {
    cooldownMs: sum(copies.map(({ valueBytes }) => valueBytes)) / MAX_BYTES_PER_MS,
    partition: report.partition,
    why: report.why,
    differ: checkCopies(report)?.code === 'DIFFERS',
    copies: copies.map((copy) => ({
      node: copy.node,
      holds: classifyCopy(copy),
      reason: copy.reason,
      // `winner` lists the nodes that have the winning copy, separated by commas.
      wins: report.winner.split(',').includes(copy.node),
      version: copy.version && toVersionParts(copy.version),
      expiresAtMs: copy.expiresAtMs,
      bytes: copy.valueBytes,
    })),
  };
}

/**
 * Reads one replica's value. A replica serves a get at ONE from its own copy, unless that copy is
 * slow to read or damaged. The receipt, which lists the replicas that responded, is therefore
 * checked.
 */
export async function readReplicaValue(poller: ClusterPoller, input: CallInput<'value'>) {
  const { id, endpoint } = requireNode(await poller.recentStatus(), input.node);
  const { found, value, version, expiresAtMs, receipt } = await withNode(
    endpoint,
    poller.settings,
    (node) => node.get(decodeKeyText(input.key), { consistency: 'ONE', receipt: true }),
  );
  if (!receipt?.replicas.some(({ node, result }) => node === id && result === 'ok')) {
    throw new KvError('UNAVAILABLE', `another replica responded instead of ${id}`);
  }
  return {
    found,
    base64: asBuffer(value.subarray(0, input.maxBytes)).toString('base64'),
    version: version && formatVersion(version),
    expiresAtMs: found ? expiresAtMs : undefined,
  };
}

/** Calls all reachable replicas and returns the successful responses. Throws if there are none. */
export async function queryReplicas<T>(
  settings: Settings,
  replicas: readonly ObservedMember[],
  query: (node: UnaryClient) => Promise<T>,
): Promise<T[]> {
  const calls = replicas
    .filter(({ report }) => report !== undefined)
    .map(({ endpoint }) => withNode(endpoint, settings, query));
  const results = await Promise.allSettled(calls);
  const responses = results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []));
  if (responses.length > 0) return responses;
  const failed = results.find((each) => each.status === 'rejected');
  throw failed?.reason ?? new KvError('UNAVAILABLE', 'no replica of this key is responding');
}

export function toVersionParts(version: Version): VersionParts {
  const text = formatVersion(version);
  // The formatted version ends with the writer id, as 16 hexadecimal digits.
  return { text, wallMs: version.wallMs, counter: version.logical, writer: text.slice(-16) };
}

function classifyCopy({ result, tombstone, expired }: ExplainedReplica): ReplicaCopyView['holds'] {
  if (result !== 'found') return result === 'absent' ? 'nothing' : 'unknown';
  return tombstone ? 'tombstone' : expired ? 'expired' : 'value';
}
