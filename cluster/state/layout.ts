import { join } from 'node:path';
import { Problem } from '../problem.js';
import type { Member } from '../../src/core/cluster/placement.js';
import { idsOf } from '../../src/core/members/member-list.js';

/** Which nodes a cluster has, and where they listen. */
export interface LocalLayout {
  /** The number of nodes at the first start of the cluster. */
  readonly nodeCount: number;
  /** The numbers of the nodes, 1 for n1 and so on. Set once nodes have been added or removed. */
  readonly numbers?: number[] | undefined;
  /** Port of n1. n2 uses the next port, and so on. */
  readonly basePort: number;
  /** For a cluster with TLS: the folder of its identity files. */
  readonly identities?: string | undefined;
}

export interface NodePlace {
  readonly id: string;
  readonly host: string;
  readonly port: number;
  readonly endpoint: string;
  readonly zone: string;
  /** The identity file with which this script connects; undefined without TLS. */
  readonly adminFile: string | undefined;
}

export const DEFAULT_LAYOUT: LocalLayout = { nodeCount: 3, basePort: 7101 };
export const MAX_NODES = 9;
export const CLUSTER_NAME = 'local';
const HOST = '127.0.0.1';

/** n1, n2, ... in zones z1, z2, ... on consecutive ports of this machine. */
export function placesOf(layout: LocalLayout): readonly NodePlace[] {
  const { nodeCount, basePort } = layout;
  const numbers = layout.numbers ?? Array.from({ length: nodeCount }, (_, index) => index + 1);
  return numbers.map((number) => {
    const port = basePort + number - 1;
    return {
      id: `n${number}`,
      host: HOST,
      port,
      endpoint: `${HOST}:${port}`,
      zone: `z${number}`,
      adminFile: identityFile(layout, 'admin'),
    };
  });
}

export function endpointsOf(layout: LocalLayout): string[] {
  return placesOf(layout).map(({ endpoint }) => endpoint);
}

/** The places of the given nodes, or all places if none are given. Throws for an unknown id. */
export function selectPlaces(layout: LocalLayout, ids: readonly string[]): readonly NodePlace[] {
  const places = placesOf(layout);
  const unknown = ids.find((id) => !places.some((place) => place.id === id));
  if (unknown !== undefined) {
    const known = idsOf(places).join(', ');
    throw new Problem(`There is no node "${unknown}": this cluster has ${known}.`, 2);
  }
  return ids.length === 0 ? places : places.filter(({ id }) => ids.includes(id));
}

export function memberAt({ id, endpoint, zone }: NodePlace): Member {
  return { id, address: endpoint, zone };
}

/** The arguments of Node.js that start one node. */
export function serveArguments(
  kvctlPath: string,
  layout: LocalLayout,
  place: NodePlace,
  stateFolder: string,
): readonly string[] {
  const members = placesOf({ ...layout, numbers: undefined }).map(
    ({ id, endpoint, zone }) => `${id}=${endpoint}/${zone}`,
  );
  return [
    kvctlPath,
    'serve',
    `--cluster=${CLUSTER_NAME}`,
    `--node=${place.id}`,
    `--listen=${place.endpoint}`,
    `--members=${members.join(',')}`,
    `--data=${dataFolder(stateFolder, place.id)}`,
    `--replication=${Math.min(3, layout.nodeCount)}`,
    ...(layout.numbers ? [`--seeds=${endpointsOf(layout).join(',')}`] : []),
    '--unsafe-faults',
    '--log-format=json',
  ];
}

export function dataFolder(stateFolder: string, nodeId: string): string {
  return join(stateFolder, nodeId);
}

export function identitiesFolder(stateFolder: string): string {
  return join(stateFolder, 'identities');
}

/** Undefined for a cluster without TLS. */
export function identityFile({ identities }: LocalLayout, name: string): string | undefined {
  return identities === undefined ? undefined : join(identities, `${name}.pem`);
}

export function logFile(stateFolder: string, nodeId: string): string {
  return join(stateFolder, `${nodeId}.log`);
}
