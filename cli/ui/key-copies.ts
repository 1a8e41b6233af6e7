// The web console's `copies` and `value` calls, which show what each replica stores for one key.

import { bufferOf } from '../../src/core/bytes.js';
import { KvError } from '../../src/core/errors.js';
import { formatVersion, type Version } from '../../src/core/records/version.js';
import { sum } from '../../src/observe/histogram.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { winnerOf } from '../../src/wire/messages/explanation.js';
import type { ExplainedReplica } from '../../src/wire/messages/reports.js';
import { isKnown, verdictOnCopies } from '../admin/key-copies.js';
import { replicasOf, type SeenMember } from '../admin/look.js';
import { withNode } from '../admin/node-reports.js';
import type { Settings } from '../options/settings.js';
import type { Copies, HeldCopy, CallInput, VersionParts } from './api.js';
import { chooseNode, type ClusterWatch } from './cluster-watch.js';
import { keyBytes } from './key-text.js';
import { reaches } from '../admin/peers.js';

/**
 * How long a node may wait for replicas across a network partition. A node that has not noticed the
 * partition yet would otherwise wait until the call's deadline. A short deadline would have the
 * same effect, but would fail on a busy machine. Nodes before 0.3.0 ignore this limit.
 */
const ACROSS_CUT_MS = 500;
/** Nodes send entire values to compare them. Showing a key may cost them at most this rate. */
const BYTES_PER_MS = 500;

/**
 * Returns the record that each replica stores. During a network partition no node sees all copies,
 * but the console may reach both sides. It therefore queries directly those replicas that the
 * chosen node cannot reach.
 */
export async function copiesOf(watch: ClusterWatch, input: CallInput<'copies'>): Promise<Copies> {
  const key = keyBytes(input.key);
  const look = await watch.recent();
  const replicas = replicasOf(look, key);
  const nearest = chooseNode(look, '', replicas);
  const others = replicas.filter(({ id }) => id !== nearest.id);
  const apart = others.filter(({ id, report }) => !report || !reaches(nearest, id));
  // The short wait is safe only if all round trips are much shorter than it.
  const isNear = replicas.every(({ roundTripMs = 0 }) => roundTripMs < ACROSS_CUT_MS / 4);
  const waitMs = apart.length > 0 && isNear ? ACROSS_CUT_MS : Infinity;
  const explain = (node: UnaryClient) => node.explain(key, waitMs);
  const [first, reports] = await Promise.all([
    withNode(nearest.endpoint, watch.settings, explain),
    askReplicas(watch.settings, apart, explain).catch(() => []),
  ]);
  const more = reports.flatMap((report) => report.replicas.filter(isKnown));
  const copies = first.replicas
    .map((copy) => (isKnown(copy) ? copy : (more.find(({ node }) => node === copy.node) ?? copy)))
    .sort((a, b) => a.node.localeCompare(b.node));
  const report = { ...first, replicas: copies, ...(more.length > 0 && winnerOf(copies)) };
  return {
    restMs: sum(copies.map(({ valueBytes }) => valueBytes)) / BYTES_PER_MS,
    partition: report.partition,
    why: report.why,
    differ: verdictOnCopies(report)?.code === 'DIFFERS',
    copies: copies.map((copy) => ({
      node: copy.node,
      holds: holdsOf(copy),
      reason: copy.reason,
      wins: report.winner.split(',').includes(copy.node),
      version: copy.version && versionParts(copy.version),
      expiresAtMs: copy.expiresAtMs,
      bytes: copy.valueBytes,
    })),
  };
}

/**
 * Reads one replica's value. A replica serves a get at ONE from its own copy unless that is slow or
 * damaged, so the receipt is checked for which replica responded.
 */
export async function valueOn(watch: ClusterWatch, input: CallInput<'value'>) {
  const { id, endpoint } = chooseNode(await watch.recent(), input.node);
  const { found, value, version, expiresAtMs, receipt } = await withNode(
    endpoint,
    watch.settings,
    (node) => node.get(keyBytes(input.key), { consistency: 'ONE', receipt: true }),
  );
  if (!receipt?.replicas.some(({ node, result }) => node === id && result === 'ok')) {
    throw new KvError('UNAVAILABLE', `another replica answered for ${id}`);
  }
  return {
    found,
    base64: bufferOf(value.subarray(0, input.maxBytes)).toString('base64'),
    version: version && formatVersion(version),
    expiresAtMs: found ? expiresAtMs : undefined,
  };
}

/** Calls all reachable replicas and returns the successful responses. Throws if there are none. */
export async function askReplicas<T>(
  settings: Settings,
  replicas: readonly SeenMember[],
  ask: (node: UnaryClient) => Promise<T>,
): Promise<T[]> {
  const asked = replicas
    .filter(({ report }) => report !== undefined)
    .map(({ endpoint }) => withNode(endpoint, settings, ask));
  const results = await Promise.allSettled(asked);
  const answers = results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []));
  if (answers.length > 0) return answers;
  const failed = results.find((each) => each.status === 'rejected');
  throw failed?.reason ?? new KvError('UNAVAILABLE', 'no replica of this key answers');
}

export function versionParts(version: Version): VersionParts {
  const text = formatVersion(version);
  return { text, wallMs: version.wallMs, counter: version.logical, writer: text.slice(-16) };
}

function holdsOf({ result, tombstone, expired }: ExplainedReplica): HeldCopy['holds'] {
  if (result !== 'found') return result === 'absent' ? 'nothing' : 'unknown';
  return tombstone ? 'tombstone' : expired ? 'expired' : 'value';
}
