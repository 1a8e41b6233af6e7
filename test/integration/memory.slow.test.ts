import { randomBytes } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { bytesCodec, connect } from '../../src/index.js';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { ProcessCluster } from '../support/processes.js';

const KEYS = 150;
const VALUE = randomBytes(1_000_000);
/** Long enough that the speed of the machine decides nothing. */
const TIMEOUT = { timeoutMs: 60_000 };

const isValue = (value: Uint8Array | undefined) => value !== undefined && VALUE.equals(value);

/** Pages of mapped tables do not count: they are cache that the system takes back. */
function anonymousMib(pid: number): number {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8');
  return Number(/^RssAnon:\s+(\d+) kB$/m.exec(status)?.[1]) / 1024;
}

function times<T>(count: number, make: (i: number) => Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, (_, i) => make(i)));
}

test.runIf(process.platform === 'linux')(
  'nodes with 192 MiB stay under 256 MiB with large values, and answer every call',
  async () => {
    await using cluster = await ProcessCluster.start(3, ['--memory', '192MiB']);
    await using kv = await connect({ endpoints: cluster.endpoints, codec: bytesCodec, ...TIMEOUT });
    const keyOf = (i: number) => `large/${i % KEYS}`;
    const after = (what: string) => {
      for (const { id, pid } of cluster.nodes)
        expect(anonymousMib(pid), `${id} after ${what}`).toBeLessThan(256);
    };

    await times(KEYS, (i) => kv.put(keyOf(i), VALUE));
    after('puts');

    expect(await kv.count('large/')).toBe(KEYS);
    after('count');

    const right = await times(10, async (client) => {
      const { endpoints } = cluster;
      await using own = await connect({ endpoints, codec: bytesCodec, ...TIMEOUT });
      return await times(40, async (i) => isValue(await own.get(keyOf(40 * client + i))));
    });
    expect(right.flat()).not.toContain(false);
    after('gets over many connections');

    const unary = openUnaryClient(cluster.node('n1').endpoint, TIMEOUT);
    await times(KEYS, async (i) => void (await unary.get(Buffer.from(keyOf(i))))).finally(() =>
      unary.close(),
    );
    after('unary gets');

    let watched = 0;
    for await (const change of kv.watch({ prefix: 'large/', from: 'everything' })) {
      if (change.type === 'put' && isValue(change.value) && ++watched === KEYS) break;
    }
    after('a watch');

    expect(await kv.deletePrefix('large/')).toBe(KEYS);
    after('deletePrefix');
  },
);
