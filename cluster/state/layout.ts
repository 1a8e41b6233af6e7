// The layout of the local development cluster: derives each node's id, port, zone, file paths and
// command line from a few saved settings.

import { join } from 'node:path';
import { EXIT } from '../../cli/output/failure.js';
import { Problem } from '../problem.js';
import type { Member } from '../../src/core/cluster/placement.js';
import { idsOf } from '../../src/core/members/member-list.js';

/** Which nodes a cluster has, and where they listen. */
export interface LocalLayout {
  /** The number of nodes at the first start of the cluster. */
  readonly nodeCount: number;
  /** The number of regions, with three nodes each at first. Default: each node has its own zone. */
  readonly regions?: number | undefined;
  /** Whether the initial nodes formed cells, each in the zones z1 to z3. */
  readonly cells?: boolean | undefined;
  readonly keyGroups?: boolean | undefined;
  /** The numbers of the nodes, 1 for n1 and so on. Set once nodes have been added or removed. */
  readonly numbers?: number[] | undefined;
  /** The zone of each member after the last change. A replacement inherits the old node's zone. */
  readonly zones?: Record<string, string> | undefined;
  /** Port of n1. n2 uses the next port, and so on. */
  readonly basePort: number;
  /** For a cluster with TLS: the folder of its identity files. */
  readonly identities?: string | undefined;
}

/** The id, address and zone of one local node. */
export interface LocalNodeSpec {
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
export const REGIONS = ['east', 'west', 'north'] as const;
export const NODES_PER_REGION = 3;
export const NODES_PER_CELL = 3;
const HOST = '127.0.0.1';

/** Lists the cluster's nodes: n1, n2 and so on, on consecutive ports of this machine. */
export function listNodeSpecs(layout: LocalLayout): readonly LocalNodeSpec[] {
  const { nodeCount, basePort } = layout;
  const numbers = layout.numbers ?? Array.from({ length: nodeCount }, (_, index) => index + 1);
  return numbers.map((number) => {
    const port = basePort + number - 1;
    return {
      id: `n${number}`,
      host: HOST,
      port,
      endpoint: `${HOST}:${port}`,
      zone: layout.zones?.[`n${number}`] ?? defaultZone(layout, number),
      adminFile: identityFile(layout, 'admin'),
    };
  });
}

/** n1 to n3 are in the first region, and so on. Nodes added later are assigned round-robin. */
function defaultZone({ regions, nodeCount, cells }: LocalLayout, number: number): string {
  const index = number - 1;
  if (cells && index < nodeCount) return `z${(index % NODES_PER_CELL) + 1}`;
  if (regions === undefined) return `z${number}`;
  return REGIONS[
    index < nodeCount ? Math.floor(index / NODES_PER_REGION) : index % regions
  ] as string;
}

export function endpointsOf(layout: LocalLayout): string[] {
  return listNodeSpecs(layout).map(({ endpoint }) => endpoint);
}

/** Selects nodes by id or region, or all nodes if `ids` is empty. Throws for an unknown name. */
export function selectNodeSpecs(
  layout: LocalLayout,
  ids: readonly string[],
): readonly LocalNodeSpec[] {
  const specs = listNodeSpecs(layout);
  const regions = layout.regions === undefined ? [] : [...new Set(specs.map(({ zone }) => zone))];
  const unknownName = ids.find((id) => !regions.includes(id) && !idsOf(specs).includes(id));
  if (unknownName !== undefined) {
    const knownIds = idsOf(specs).join(', ');
    const where = regions.length === 0 ? '' : ` in the regions ${regions.join(', ')}`;
    throw new Problem(
      `There is no node "${unknownName}": this cluster has ${knownIds}${where}.`,
      EXIT.usage,
    );
  }
  return ids.length === 0
    ? specs
    : specs.filter(({ id, zone }) => ids.includes(id) || ids.includes(zone));
}

export function toMember({ id, endpoint, zone }: LocalNodeSpec): Member {
  return { id, address: endpoint, zone };
}

/** Builds the Node.js arguments that start one node. */
export function buildServeArguments(
  kvctlPath: string,
  layout: LocalLayout,
  spec: LocalNodeSpec,
  stateFolder: string,
): readonly string[] {
  // `--members` always lists the original members. Once the nodes have changed, `--seeds` lists the
  // current ones.
  const members = listNodeSpecs({ ...layout, numbers: undefined, zones: undefined }).map(
    ({ id, endpoint, zone }) => `${id}=${endpoint}/${zone}`,
  );
  return [
    kvctlPath,
    'serve',
    `--cluster=${CLUSTER_NAME}`,
    `--node=${spec.id}`,
    `--listen=${spec.endpoint}`,
    `--members=${members.join(',')}`,
    `--data=${dataFolder(stateFolder, spec.id)}`,
    // Three replicas per region, but no more than the cluster had nodes at first.
    `--replication=${Math.min(NODES_PER_REGION * (layout.regions ?? 1), layout.nodeCount)}`,
    ...(layout.numbers ? [`--seeds=${endpointsOf(layout).join(',')}`] : []),
    ...(layout.cells ? ['--cells'] : []),
    ...(layout.keyGroups ? ['--key-groups'] : []),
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
