import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { down, kill, pause, resume, start, up, wipe } from '../../../cluster/lifecycle.js';
import { delay, heal, partition, skew } from '../../../cluster/network.js';
import { findTakenPort, isListening } from '../../../cluster/node-process.js';
import { readProcessState } from '../../../cluster/node-view.js';
import {
  identitiesFolder,
  identityFile,
  listNodeSpecs,
  logFile,
  type LocalLayout,
} from '../../../cluster/state/layout.js';
import { requireState, type ClusterContext } from '../../../cluster/state/context.js';
import { KVCTL } from '../../support/kvctl.js';
import { faultsOf, prepareDisks, type ChaosCluster, type ChaosClusterOptions } from './cluster.js';
import { DISK_FAULTS, NODE_FAULTS } from './faults.js';

const NODES = 3;
/**
 * Below the ports of other tests and of outgoing connections, so a killed node's port stays free.
 */
const PORTS = { from: 12_000, to: 17_000 };

export interface LocalCluster extends ChaosCluster {
  readonly at: ClusterContext;
}

/**
 * Starts three nodes on 127.0.0.1 with the local cluster's modules, which also inject the faults.
 * `kvctl` is the `kvctl.js` that the nodes start with.
 */
export async function startLocalCluster(
  chaosOptions: ChaosClusterOptions,
  kvctl = KVCTL,
): Promise<LocalCluster> {
  const { folder, maxSkewMs, tls } = chaosOptions;
  const stateFolder =
    folder === undefined ? mkdtempSync(join(tmpdir(), 'quorate-chaos-')) : resolve(folder);
  const layout = {
    ...(await freeLayout()),
    identities: tls ? identitiesFolder(stateFolder) : undefined,
  };
  const at = {
    stateFolder,
    displayFolder: stateFolder,
    script: 'npm run cluster --',
    print: () => {},
    kvctl: KVCTL,
  };
  const members = listNodeSpecs(layout);
  const ids = members.map(({ id }) => id);
  const endpoints = members.map(({ endpoint }) => endpoint);
  const { disks, env } = prepareDisks(chaosOptions, stateFolder, ids);
  // The nodes inherit this.
  Object.assign(process.env, env, { QUORATE_IDENTITY: identityFile(layout, 'admin') ?? '' });
  const cluster: LocalCluster = {
    at,
    members,
    ids,
    endpoints,
    entrances: [endpoints],
    maxSkewMs,
    disks,
    get faults() {
      return faultsOf(cluster, { ...NODE_FAULTS, ...(chaosOptions.disks && DISK_FAULTS) });
    },
    conditionOf: (id) => readProcessState(requireState(at), id),
    isListening: (id) => isListening(members[ids.indexOf(id)]!),
    logOf(id) {
      const current = logFile(stateFolder, id);
      const files = [`${current}.1`, current].filter((file) => existsSync(file));
      return files.map((file) => readFileSync(file, 'utf8')).join('\n');
    },
    kill: (some) => kill(at, some),
    start: (some) => start(at, some, { wait: false }),
    pause: (id) => pause(at, [id]),
    resume: (id) => resume(at, [id]),
    async partition(id, from, oneWay) {
      await partition(at, [id], { from, oneWay });
      return () => heal(at);
    },
    async delay(id, delayMs) {
      await delay(at, id, delayMs);
      return () => heal(at);
    },
    heal: () => heal(at),
    skew: (id, skewMs) => skew(at, id, skewMs),
    async up() {
      await up(at, {});
    },
    async [Symbol.asyncDispose]() {
      if (folder !== undefined) return down(at);
      await wipe(at);
      rmSync(stateFolder, { recursive: true, force: true });
    },
  };
  try {
    await up({ ...at, kvctl }, layout);
    return cluster;
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
}

async function freeLayout(): Promise<LocalLayout> {
  // Concurrent runs begin their search at different ports.
  const first = PORTS.from + (process.pid % 1_000) * NODES;
  for (let basePort = first; basePort < PORTS.to; basePort += NODES) {
    const layout = { nodeCount: NODES, basePort };
    if ((await findTakenPort(listNodeSpecs(layout))) === undefined) return layout;
  }
  throw new Error(`no ${NODES} ports from ${first} on are free`);
}
