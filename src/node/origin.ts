import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { clusterIdOf } from '../core/cluster/cluster-id.js';
import { addressAmong, areApart } from '../core/members/addresses.js';
import { idsOf } from '../core/members/member-list.js';
import type { ExposureOptions } from './exposure.js';
import type { Welcome } from '../io/messages/link.js';
import { syncFolder } from '../io/sync-folder.js';
import type { Log } from '../io/ports/log.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { problemIn } from '../maintenance/members/member-ports.js';
import type { NodeSettings } from '../maintenance/node-ports.js';
import { openUnaryClient } from '../wire/client/unary-client.js';

/**
 * Names the cluster and its members once they have changed. It is no entry of the store, because it
 * is needed to open the store, and must remain when a damaged one is set aside.
 */
const FILE_NAME = 'MEMBERS.json';
const ASK_MS = 2_000;
const PAUSE_MS = 250;

type Origin = Pick<NodeSettings, 'cluster' | 'clusterId' | 'members' | 'replication'>;
type Flags = NodeSettings & ExposureOptions & SeekingOptions;

export interface SeekingOptions {
  /** Ends the wait for a seed. The start then rejects. */
  readonly signal?: AbortSignal;
  /** Is told why the node still waits for a seed. */
  readonly onWaiting?: (reason: string) => void;
}

/**
 * Finds out to which cluster a node belongs. Its folder knows best, then its seeds, then its flags.
 * A node that its flags do not name as a member waits until a seed answers.
 */
export async function findOrigin(flags: Flags, log: Log): Promise<Origin> {
  const { node, members, given = members, data, identity } = flags;
  const saved = savedIn(data);
  if (saved !== undefined && idsOf(saved.members).includes(node)) {
    log.info(
      { event: 'members.changed' },
      'the member list of the data folder counts; --members only gives addresses',
    );
    return saved;
  }
  const isNamed = saved === undefined && idsOf(members).includes(node);
  if (isNamed && existsSync(join(data, 'CURRENT'))) return flags;
  // The members in an identity file may be those of any time, so they are asked as seeds.
  // So are those of a node that shares no keys, because it would serve without hearing anybody.
  const meetsOthers = identity === undefined && isNamed && flags.replication > 1;
  const listed = meetsOthers ? [] : members.filter(({ id }) => id !== node);
  const seeds = [...new Set([...(flags.seeds ?? []), ...listed.map(({ address }) => address)])];
  // A node that is alone in its list has nobody else to tell it that it has lost its data.
  const mayHaveGrown =
    members.length === 1 &&
    flags.trustFolder !== true &&
    seeds.some((seed) => seed !== members[0]?.address);
  const advice = isNamed ? '. If the cluster is new, start once with --trust-folder' : '';
  for (let tries = 0; ; tries++) {
    const answers = await Promise.all(seeds.map((seed) => describe(seed, flags)));
    const [newest] = answers
      .filter((answer) => typeof answer !== 'string')
      .filter((welcome) => !isNamed || isOfFlags(welcome, flags))
      // A node that others refuse names no address of its own. The seeds of a copied cluster may be
      // nodes of the original, which know none of this node's addresses.
      .filter((welcome) => addressAmong(welcome.members, welcome.nodeId) !== undefined)
      .filter((welcome) => !isNamed || !areApart(given, welcome.members, node))
      .sort((a, b) => b.placementVersion - a.placementVersion);
    if (newest !== undefined) {
      const { clusterName: cluster, clusterId, replicationFactor: replication } = newest;
      const isFirst = newest.placementVersion === 1 && idsOf(newest.members).includes(node);
      if (isFirst && isNamed) return flags;
      const { address } = selfIn(flags);
      const told = newest.members.map((member) =>
        member.id === node && address !== undefined ? { ...member, address } : member,
      );
      return { cluster, members: told, replication, ...(!isFirst && { clusterId }) };
    }
    if ((isNamed && !mayHaveGrown) || saved !== undefined) return saved ?? flags;
    const problems = answers.filter((answer) => typeof answer === 'string').join('; ');
    const reason = `no seed of this cluster answers; trying again (${problems})${advice}`;
    flags.onWaiting?.(reason);
    if (tries % 40 === 0) log.warn({ event: 'members.seeking' }, reason);
    await sleep(systemTimers, PAUSE_MS, flags.signal);
  }
}

/** If this fails, the next start needs the seeds or the flags of the first one. */
export function rememberOrigin(data: string, origin: Origin, log: Log): void {
  const file = join(data, FILE_NAME);
  const text = JSON.stringify(origin);
  if (text === JSON.stringify(savedIn(data))) return;
  try {
    writeFileSync(`${file}.new`, text, { flush: true });
    renameSync(`${file}.new`, file);
    syncFolder(data).catch(() => {});
  } catch (error) {
    log.warn({ event: 'members.unrecorded', err: error }, `cannot write ${file}`);
  }
}

/** What the flags say of the node itself, whichever member list counts. */
export function selfIn({
  node,
  members,
  given = members,
  listen,
  replication,
  seeds = [],
}: Flags): Pick<NodeSettings, 'address' | 'listensAt' | 'given' | 'needsSeeds'> {
  const listensAt = `${listen.host}:${listen.port}`;
  const listens = ['0.0.0.0', '[::]'].includes(listen.host) ? undefined : listensAt;
  return {
    address: addressAmong(members, node) ?? listens ?? addressAmong(given, node),
    listensAt,
    given,
    needsSeeds: seeds.length === 0 && Math.min(members.length, replication) === 1,
  };
}

/** A wrong address must not draw a member into another cluster of the same name. */
function isOfFlags(seed: Welcome, { cluster, members, replication }: Flags): boolean {
  const sharesNode = seed.members.some(({ id, address }) =>
    members.some((own) => own.id === id && own.address === address),
  );
  return (
    seed.clusterId === clusterIdOf(cluster, members, replication) ||
    (seed.clusterName === cluster && sharesNode)
  );
}

async function describe(seed: string, { identity }: Flags): Promise<Welcome | string> {
  const client = openUnaryClient(seed, { timeoutMs: ASK_MS, identity });
  try {
    return await client.describe();
  } catch (error) {
    const problem = problemIn(error);
    return problem.includes(seed) ? problem : `${seed}: ${problem}`;
  } finally {
    client.close();
  }
}

/** The store checks the cluster id, so a file that is damaged cannot lead a node astray. */
function savedIn(data: string): Origin | undefined {
  try {
    const { cluster, clusterId, members, replication } = JSON.parse(
      readFileSync(join(data, FILE_NAME), 'utf8'),
    ) as Origin;
    const texts = [
      cluster,
      clusterId,
      ...members.flatMap(({ id, address, zone }) => [id, address, zone]),
    ];
    const isWhole =
      texts.every((text) => typeof text === 'string') &&
      Number.isInteger(replication) &&
      Math.min(members.length, replication) > 0;
    return isWhole ? { cluster, clusterId, members, replication } : undefined;
  } catch {
    return undefined;
  }
}
