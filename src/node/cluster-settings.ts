// Determines at startup which cluster a node belongs to: the cluster's name, id, members and
// replication factor. The node's flags alone are not enough, because the membership may have
// changed since they were written.
//
// `findClusterSettings` takes the first of these that applies:
//
// 1. The settings saved in the data folder, if they list this node.
// 2. The flags, if they list this node, and the folder has a store but no saved settings.
// 3. The newest member list that a seed (a running node) reports.
// 4. If no seed responds: the saved settings, or the flags if they list this node. Otherwise it
//    waits. Flags alone create no cluster (maintenance/bootstrap/cluster-init.ts).

import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { KvError } from '../core/errors.js';
import {
  computeClusterId,
  describeKeyGroups,
  findCellsMismatch,
  hasKeyGroups,
} from '../core/cluster/cluster-id.js';
import { isLoopbackAddress } from '../core/cluster/host-port.js';
import { findAddress, haveDisjointAddresses } from '../core/members/addresses.js';
import { idsOf } from '../core/members/member-list.js';
import type { ExposureOptions } from './exposure.js';
import type { Welcome } from '../io/messages/link.js';
import { syncFolder } from '../io/sync-folder.js';
import type { Log } from '../io/ports/log.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { messageOrRethrow } from '../maintenance/members/member-ports.js';
import type { NodeSettings } from '../maintenance/node-ports.js';
import { openUnaryClient } from '../wire/client/unary-client.js';

/**
 * The file in the data folder that records the cluster's settings once the membership has changed.
 * It is not a store entry, because it is needed to open the store, and must survive when a damaged
 * store is moved away.
 */
const FILE_NAME = 'MEMBERS.json';
const SEED_TIMEOUT_MS = 2_000;
const RETRY_DELAY_MS = 250;
/** While it waits for a seed, the node warns once per this many tries (10 seconds or more). */
const TRIES_PER_WARNING = 40;
/** The version of a cluster's initial member list, from which its id can be derived. */
const INITIAL_LIST_VERSION = 1;

export type ClusterSettings = Pick<
  NodeSettings,
  'cluster' | 'clusterId' | 'members' | 'replication' | 'keyGroups'
>;
/**
 * The node's settings. They have two member lists: `members` is the cluster's initial list, and
 * `given` also has the nodes that were added to the identity file (the TLS certificate) later.
 */
type Flags = NodeSettings &
  ExposureOptions &
  SeedWaitOptions & {
    /** Why `members` cannot form the cells that the operator asked for. */
    readonly cellsError?: KvError;
  };

export interface SeedWaitOptions {
  /** Cancels the wait for a seed, which makes the start fail. */
  readonly signal?: AbortSignal;
  /** Called with the reason why the node is still waiting for a seed. */
  readonly onWaiting?: (reason: string) => void;
}

/** Finds the cluster's settings. A joining node, which its flags do not list, waits for a seed. */
export async function findClusterSettings(flags: Flags, log: Log): Promise<ClusterSettings> {
  const { node, members, data } = flags;
  const saved = loadClusterSettings(data);
  if (saved !== undefined && idsOf(saved.members).includes(node)) {
    log.info(
      { event: 'members.changed' },
      'using the member list in the data folder; --members only supplies addresses',
    );
    return saved;
  }
  // Saved settings that omit this node overrule flags that list it.
  const isMemberByFlags = saved === undefined && idsOf(members).includes(node);
  // LevelDB's CURRENT file shows that the node has run before. It saved no settings, so the
  // membership has not changed, and the flags still apply.
  const clusterSettings =
    isMemberByFlags && existsSync(join(data, 'CURRENT'))
      ? flags
      : await findThroughSeeds(flags, saved, isMemberByFlags, log);
  if (clusterSettings === flags && flags.cellsError) throw flags.cellsError;
  return clusterSettings;
}

/**
 * Queries the seeds. If none responds, falls back to `savedWithoutSelf` (saved settings that do not
 * list this node) or to flags that list it, and otherwise keeps trying.
 */
async function findThroughSeeds(
  flags: Flags,
  savedWithoutSelf: ClusterSettings | undefined,
  isMemberByFlags: boolean,
  log: Log,
): Promise<ClusterSettings> {
  const seeds = listSeeds(flags, isMemberByFlags);
  const mayStartWithoutSeed = isMemberByFlags || savedWithoutSelf !== undefined;
  for (let tries = 0; ; tries++) {
    const responses = await Promise.all(seeds.map((seed) => querySeed(seed, flags)));
    const newest = findNewestWelcome(responses, flags, isMemberByFlags);
    if (newest !== undefined) return adoptFromSeed(newest, flags, isMemberByFlags);
    if (mayStartWithoutSeed) return savedWithoutSelf ?? flags;
    const problems = responses.filter((response) => typeof response === 'string').join('; ');
    const reason = `no seed of this cluster answers; trying again (${problems})`;
    flags.onWaiting?.(reason);
    if (tries % TRIES_PER_WARNING === 0) log.warn({ event: 'members.seeking' }, reason);
    await sleep(systemTimers, RETRY_DELAY_MS, flags.signal);
  }
}

/** Returns the addresses to query: the explicit seeds, and in some cases the listed members. */
function listSeeds(flags: Flags, isMemberByFlags: boolean): string[] {
  const { node, members, identity } = flags;
  // A node that its flags list as a member normally checks its member list against its peers before
  // it serves, so it need not query them here. There are two exceptions:
  //
  // - A list from an identity file may be outdated.
  // - With a replication factor of 1, no peer stores this node's keys. The node would start serving
  //   without contacting anyone.
  const checksWithPeers = identity === undefined && isMemberByFlags && flags.replication > 1;
  const memberSeeds = checksWithPeers ? [] : members.filter(({ id }) => id !== node);
  return [...new Set([...(flags.seeds ?? []), ...memberSeeds.map(({ address }) => address)])];
}

/** Returns the trustworthy welcome with the newest member list. Strings are error messages. */
function findNewestWelcome(
  responses: readonly (Welcome | string)[],
  flags: Flags,
  isMemberByFlags: boolean,
): Welcome | undefined {
  const { node, members, given: configuredMembers = members } = flags;
  // 1 if the seed has the same `--cells` and `--key-groups` settings as the flags, and otherwise 0.
  const agrees = (seed: Welcome): number =>
    Number(isMemberByFlags && describeMismatch(seed, flags) === '');
  const [newest] = responses
    .filter((response) => typeof response !== 'string')
    .filter((welcome) => !isMemberByFlags || matchesFlags(welcome, flags))
    // Ignore a seed that lists no address for itself, which means that other nodes refuse it.
    .filter((welcome) => findAddress(welcome.members, welcome.nodeId) !== undefined)
    // Ignore a seed that shares no addresses with this node's settings. If this cluster was started
    // from a copy of another's data, that seed may belong to the original.
    .filter(
      (welcome) =>
        !isMemberByFlags || !haveDisjointAddresses(configuredMembers, welcome.members, node),
    )
    // Sort by member list version (`placementVersion`), newest first. On a tie, a misconfigured
    // seed must not outweigh the seeds that agree with this node.
    .sort((a, b) => b.placementVersion - a.placementVersion || agrees(b) - agrees(a));
  return newest;
}

/** Takes the settings from a seed's response, with this node's own address in its member entry. */
function adoptFromSeed(welcome: Welcome, flags: Flags, isMemberByFlags: boolean): ClusterSettings {
  const { node } = flags;
  const { clusterName: cluster, clusterId, replicationFactor: replication } = welcome;
  // The id of a cluster that still has its initial list can be derived from that list. So the
  // result includes `clusterId` only if this node joins, or the membership has changed.
  const isInitialMember =
    welcome.placementVersion === INITIAL_LIST_VERSION && idsOf(welcome.members).includes(node);
  if (isInitialMember && isMemberByFlags) {
    const setting = describeMismatch(welcome, flags);
    if (setting === '') return flags;
    // The next start would rely on the flags alone, so the seed's setting cannot be adopted.
    throw new KvError('WRONG_CLUSTER', `${welcome.nodeId} runs ${setting}, unlike this node`, {
      node,
      advice: `Nothing was stored. Start this node ${setting}. Or, if the cluster is new and ${welcome.nodeId} is wrong, correct its settings and give it a new data folder.`,
    });
  }
  const { address } = deriveSelfSettings(flags);
  const seedMembers = welcome.members.map((member) =>
    member.id === node && address !== undefined ? { ...member, address } : member,
  );
  return {
    cluster,
    members: seedMembers,
    replication,
    ...(isInitialMember ? { keyGroups: hasKeyGroups(clusterId) } : { clusterId }),
  };
}

/** Describes the seed's `--cells` and `--key-groups` where the flags differ, or returns ''. */
function describeMismatch({ clusterId }: Welcome, flags: Flags): string {
  const { cluster, keyGroups = false } = flags;
  const settings = [
    findCellsMismatch(clusterId, cluster, flags),
    hasKeyGroups(clusterId) !== keyGroups && describeKeyGroups(clusterId),
  ];
  return settings.filter(Boolean).join(' and ');
}

/**
 * Saves the settings in the data folder. A failure is only logged. The next start then needs seeds,
 * or the flags of the first start.
 */
export function saveClusterSettings(
  data: string,
  clusterSettings: ClusterSettings,
  log: Log,
): void {
  const file = join(data, FILE_NAME);
  const text = JSON.stringify(clusterSettings);
  if (text === JSON.stringify(loadClusterSettings(data))) return;
  try {
    writeFileSync(`${file}.new`, text, { flush: true });
    renameSync(`${file}.new`, file);
    syncFolder(data).catch(() => {});
  } catch (error) {
    log.warn({ event: 'members.unrecorded', err: error }, `cannot write ${file}`);
  }
}

/**
 * Derives the node's own address and related settings from its flags, regardless of which member
 * list applies. `address` is where other nodes reach it: its entry in `members`, or else its listen
 * address unless that is a wildcard, or else its entry in `given`.
 */
export function deriveSelfSettings({
  node,
  members,
  given = members,
  listen,
}: Flags): Pick<NodeSettings, 'address' | 'listensAt' | 'given'> {
  const listensAt = `${listen.host}:${listen.port}`;
  const specificListenAddress = ['0.0.0.0', '[::]'].includes(listen.host) ? undefined : listensAt;
  return {
    address: findAddress(members, node) ?? specificListenAddress ?? findAddress(given, node),
    listensAt,
    given,
  };
}

/**
 * Whether the node needs no `kvctl cluster init`. A cluster without TLS that only this machine can
 * reach is for tests or development.
 */
export function initializesItself({ identity, members, seeds = [] }: Flags): boolean {
  const addresses = [...members.map(({ address }) => address), ...seeds];
  return identity === undefined && addresses.every(isLoopbackAddress);
}

/**
 * Returns whether a seed belongs to the cluster that the flags describe. A wrong address must not
 * lead a member into another cluster with the same name.
 */
function matchesFlags(seed: Welcome, { cluster, members, replication }: Flags): boolean {
  const sharesNode = seed.members.some(({ id, address }) =>
    members.some((own) => own.id === id && own.address === address),
  );
  return (
    seed.clusterId ===
      computeClusterId(cluster, members, replication, hasKeyGroups(seed.clusterId)) ||
    (seed.clusterName === cluster && sharesNode)
  );
}

/** Returns a seed's description of its cluster, or an error message. */
async function querySeed(seed: string, { identity }: Flags): Promise<Welcome | string> {
  const client = openUnaryClient(seed, { timeoutMs: SEED_TIMEOUT_MS, identity });
  try {
    return await client.describe();
  } catch (error) {
    const problem = messageOrRethrow(error);
    return problem.includes(seed) ? problem : `${seed}: ${problem}`;
  } finally {
    client.close();
  }
}

/**
 * Returns the saved settings, or undefined if the file is missing or malformed. Other corruption
 * cannot mislead the node, because the store verifies the cluster id.
 */
function loadClusterSettings(data: string): ClusterSettings | undefined {
  try {
    const { cluster, clusterId, members, replication } = JSON.parse(
      readFileSync(join(data, FILE_NAME), 'utf8'),
    ) as ClusterSettings;
    const texts = [
      cluster,
      clusterId,
      ...members.flatMap(({ id, address, zone }) => [id, address, zone]),
    ];
    const isValid =
      texts.every((text) => typeof text === 'string') &&
      Number.isInteger(replication) &&
      Math.min(members.length, replication) > 0;
    return isValid ? { cluster, clusterId, members, replication } : undefined;
  } catch {
    return undefined;
  }
}
