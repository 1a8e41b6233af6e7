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
 * A node that has not noticed a cut yet would wait for the other side until the call's deadline. So
 * it is told to wait only this long. A short deadline would do the same, but fail on a busy machine.
 * Nodes before 0.3.0 do not know this limit.
 */
const ACROSS_CUT_MS = 500;
/** To compare copies, nodes send whole values. An open key may cost them at most this rate. */
const BYTES_PER_MS = 500;

/**
 * What each replica holds. In a network partition no node sees all copies, but the console may
 * reach both sides. So copies that one node cannot get are asked for where they are.
 */
export async function copiesOf(watch: ClusterWatch, input: CallInput<'copies'>): Promise<Copies> {
  const key = keyBytes(input.key);
  const look = await watch.recent();
  const replicas = replicasOf(look, key);
  const nearest = chooseNode(look, '', replicas);
  const others = replicas.filter(({ id }) => id !== nearest.id);
  const apart = others.filter(({ id, report }) => !report || !reaches(nearest, id));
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

/** A node that is a replica answers a get at ONE from its own copy, unless that is slow or damaged. */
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

/** The answers of those replicas that give one. Throws if none does. */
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
