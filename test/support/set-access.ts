import { ACCESS_KEY } from '../../src/core/access/access-record.js';
import { formatVersion, type Version } from '../../src/core/records/version.js';
import { KvError } from '../../src/index.js';
import { eventually } from './processes.js';
import { askAs, type SecureNodes } from './secure-nodes.js';

export function accessBytes(fields: object): Uint8Array {
  return Buffer.from(JSON.stringify({ format: 1, ...fields }));
}

/** Replaces the access record, and waits until these nodes follow it. */
export async function setAccess(
  nodes: SecureNodes,
  fields: object,
  ids = nodes.ids,
): Promise<void> {
  const { version } = await askAs(nodes.fileOf('n1'), nodes.node().endpoint, async (client) => {
    const { found, value } = await client.get(ACCESS_KEY);
    return client.put(ACCESS_KEY, accessBytes(fields), {
      consistency: 'LINEARIZABLE',
      expect: found ? { kind: 'value', value } : { kind: 'absent' },
    });
  });
  for (const id of ids) {
    await eventually(`${id} follows the access record`, async () => {
      const { access } = await nodes.node(id).status();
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
