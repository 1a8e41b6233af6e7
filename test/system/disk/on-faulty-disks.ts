import { join } from 'node:path';
import { bytesCodec, connect, type Kv } from '../../../src/index.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { FaultyDisk, faultyDisksIn } from './faulty-disk.js';

/** Starts a cluster with the least memory, in which each node has a disk that can fail. */
export async function startOnFaultyDisks(
  size: number,
  prepare?: (disk: FaultyDisk) => void,
): Promise<ProcessCluster & { readonly disks: readonly [FaultyDisk, ...FaultyDisk[]] }> {
  const cluster = await ProcessCluster.create(size, ['--memory=192MiB', `--replication=${size}`]);
  const variables = Object.entries(faultyDisksIn(cluster.folder)).map(
    ([name, value]) => `${name}='${value}'`,
  );
  for (const node of cluster.nodes)
    node.script = `ulimit -c 0; exec env ${variables.join(' ')} "$@"`;
  const disks = cluster.nodes.map(({ id }) => new FaultyDisk(join(cluster.folder, id)));
  for (const disk of disks) prepare?.(disk);
  return Object.assign(await cluster.launch(), { disks: disks as [FaultyDisk] });
}

/** Connects a client for values of bytes that waits out the faults. */
export function connectTo({ endpoints }: ProcessCluster): Promise<Kv<Uint8Array>> {
  return connect({ endpoints, codec: bytesCodec, timeoutMs: 30_000, connectTimeoutMs: 30_000 });
}
