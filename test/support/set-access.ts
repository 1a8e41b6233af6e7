import { ACCESS_KEY } from '../../src/core/access/access-record.js';
import { formatVersion, type Version } from '../../src/core/records/version.js';
import { KvError } from '../../src/index.js';
import { eventually } from './eventually.js';
import type { InProcessCluster } from './in-process-cluster.js';
import { askAs } from './unary-calls.js';

export function accessBytes(fields: object): Uint8Array {
  return Buffer.from(JSON.stringify({ format: 1, ...fields }));
}

/** Replaces the access record, and waits until these nodes follow it. */
export async function setAccess(
  cluster: InProcessCluster,
  fields: object,
  ids = cluster.nodes.map(({ id }) => id),
): Promise<void> {
  const { version } = await askAs(cluster.fileOf('n1'), cluster.node().endpoint, async (client) => {
    const { found, value } = await client.get(ACCESS_KEY);
    return client.put(ACCESS_KEY, accessBytes(fields), {
      consistency: 'LINEARIZABLE',
      expect: found ? { kind: 'value', value } : { kind: 'absent' },
    });
  });
  for (const id of ids) {
    await eventually(`${id} follows the access record`, async () => {
      const { access } = await cluster.node(id).status();
      return access?.version === formatVersion(version as Version);
    });
  }
}

/** `ok`, or the error code. */
export async function codeOf(call: Promise<unknown>): Promise<string> {
  try {
    await call;
    return 'ok';
  } catch (error) {
    if (error instanceof KvError) return error.code;
    throw error;
  }
}

export async function collect<T>(items: AsyncIterable<T>, most = Infinity): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) if (all.push(item) === most) break;
  return all;
}
