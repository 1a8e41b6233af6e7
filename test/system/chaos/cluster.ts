import { setTimeout as sleep } from 'node:timers/promises';
import { Problem } from '../../../cluster/problem.js';
import { dataFolder } from '../../../cluster/state/layout.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { FaultyDisk, faultyDisksIn } from '../disk/faulty-disk.js';
import type { Stream } from '../../sim/world/seed.js';
import { endAll, type Begin, type Fault, type Victims } from './faults.js';

const RETRY_MS = 250;
const VERIFY_TIMEOUT_MS = 30_000;

export interface ChaosClusterOptions {
  /** The largest clock skew, in either direction. At least 100. */
  readonly maxSkewMs: number;
  /** Where nodes keep data and logs. Default: a temporary folder that is removed afterwards. */
  readonly folder?: string;
  /**
   * Adds faults of the disks, and large writes. It needs a C compiler. `lying`: they also ignore
   * syncs of the log, so that a run must fail.
   */
  readonly disks?: 'faulty' | 'lying' | undefined;
  /** The cluster then puts an identity into QUORATE_IDENTITY, for all clients of this process. */
  readonly tls?: boolean | undefined;
}

/** Three real nodes. */
export interface ChaosCluster extends Victims, AsyncDisposable {
  readonly members: readonly Pick<Member, 'id' | 'zone'>[];
  readonly endpoints: readonly string[];
  /** The lists of endpoints that clients connect to. Clients are spread evenly over the lists. */
  readonly entrances: readonly (readonly string[])[];
  /** The faults that this cluster supports, by name. */
  readonly faults: Faults;
  /** Starts the stopped nodes, and waits until all are ready. Rejects with Problem. */
  up(): Promise<void>;
  /** What the node has logged, also before its restarts. */
  logOf(id: string): string;
  /** Called when all clients are closed. Returns a line for the report, or rejects with Problem. */
  judgeSockets?(connections: number): Promise<string>;
}

export type Faults = ReadonlyMap<string, (stream: Stream) => Promise<Fault | undefined>>;

export function faultsOf<V>(victims: V, kinds: Record<string, Begin<V>>): Faults {
  return new Map(
    Object.entries(kinds).map(([name, begin]) => [name, (stream) => begin(victims, stream)]),
  );
}

/** The disks of the nodes, and the environment in which the nodes use them. */
export function prepareDisks(
  chaosOptions: ChaosClusterOptions,
  folder: string,
  ids: readonly string[],
) {
  if (chaosOptions.disks === undefined) return { disks: new Map<string, FaultyDisk>(), env: {} };
  const diskOf = (id: string) =>
    new FaultyDisk(dataFolder(folder, id), chaosOptions.disks === 'lying');
  return {
    disks: new Map(ids.map((id) => [id, diskOf(id)])),
    // With the least memory, the nodes begin new logs and tables most often.
    env: { ...faultyDisksIn(folder), QUORATE_MEMORY: '192MiB' },
  };
}

/** The identity of the clients, if the cluster has TLS. */
export function clientIdentity(): IdentitySource | undefined {
  const file = process.env['QUORATE_IDENTITY'];
  return file ? new IdentitySource(file) : undefined;
}

/**
 * Ends every fault and waits until all nodes are ready. Rejects after `withinMs`, with the last
 * thing that went wrong.
 */
export async function recover(cluster: ChaosCluster, withinMs: number): Promise<void> {
  const endMs = performance.now() + withinMs;
  for (;;) {
    try {
      await endAll(cluster);
      await cluster.up();
      return;
    } catch (error) {
      if (!isTemporary(error) || performance.now() > endMs) throw error;
      await sleep(RETRY_MS);
    }
  }
}

/**
 * Waits until a node finds all replicas equal. Rejects with Problem after `withinMs`, saying what
 * differs.
 */
export async function untilEqual({ endpoints }: ChaosCluster, withinMs: number): Promise<void> {
  const endMs = performance.now() + withinMs;
  const options = { timeoutMs: VERIFY_TIMEOUT_MS, identity: clientIdentity() };
  const client = openUnaryClient(endpoints[0] ?? '', options);
  try {
    for (;;) {
      const found: string[] = [];
      const { differing, uncompared } = await client.verify({
        onProgress: () => {},
        onDifference: ({ key, replicas }) =>
          found.push(`${Buffer.from(key).toString()}: ${JSON.stringify(replicas)}`),
      });
      if (differing === 0 && uncompared.length === 0) return;
      if (performance.now() > endMs) {
        const reasons = uncompared.map(({ node, reason }) => `; ${node} not compared: ${reason}`);
        throw new Problem(
          `${differing} keys differ in the end (${found.slice(0, 5).join('; ')})${reasons.join('')}`,
        );
      }
      await sleep(RETRY_MS);
    }
  } finally {
    client.close();
  }
}

/** Whether the error is temporary, so that a later call to the node may succeed. */
export function isTemporary(error: unknown): boolean {
  return error instanceof Problem || error instanceof KvError;
}
