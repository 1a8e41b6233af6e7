// Runs real nodes in control groups that limit their memory, as a container does.
//
// `group.script` runs a command inside the group, and `group.kills` counts the processes that the
// kernel has killed there. A `RawConnection` sends only the bytes that the test writes, and reads
// only if the test does.

import { spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { expect, test } from 'vitest';
import { bytesCodec, connect } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { eventually } from '../../support/eventually.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { asMessage, frameOf, RawConnection, statusOf } from '../../support/raw-calls.js';
import { ControlGroup } from './control-group.js';

const MIB = 1024 * 1024;
const MEMORY_MIB = 192;
/** The largest value that a node can be configured to accept. */
const VALUE = randomBytes(2 * MIB);
const KEY_COUNT = 60;
/** How many values are read or written at once. Together they exceed the memory of a container. */
const BURST = 200;
/** Long enough that the speed of the machine decides nothing. */
const TIMEOUT = { timeoutMs: 60_000 };

const keyOf = (i: number) => `large/${i % KEY_COUNT}`;
const isValue = (value: Uint8Array | undefined) => value !== undefined && VALUE.equals(value);

function times<T>(count: number, make: (i: number) => T | Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, async (_, i) => make(i)));
}

test('a control group kills a process that exceeds its limit', () => {
  using group = new ControlGroup(64 * MIB);
  const fill = `Buffer.alloc(${128 * MIB}, 1)`;
  spawnSync('sh', ['-c', group.script, 'sh', process.execPath, '-e', fill]);
  expect(group.kills).toBe(1);
});

test.runIf('execve' in process)('the heap may grow as large as the container', async () => {
  using group = new ControlGroup(512 * MIB);
  await using cluster = await ProcessCluster.create(1);
  cluster.node().launch(group.script);
  await cluster.ready();
  expect((await cluster.node().status()).load?.resources).toMatchObject({
    // By default, a node plans with half of its container's memory.
    memorySettingBytes: 256 * MIB,
    // The old generation, plus three semi-spaces of 4 MiB.
    heapLimitBytes: (512 + 3 * 4) * MIB,
  });
});

test('no node is killed by bursts of the largest values if its container has twice its --memory', async () => {
  using group1 = new ControlGroup(2 * MEMORY_MIB * MIB);
  using group2 = new ControlGroup(2 * MEMORY_MIB * MIB);
  using group3 = new ControlGroup(2 * MEMORY_MIB * MIB);
  const groups = [group1, group2, group3];
  // With two replicas, a node does not know the sizes of a third of the keys.
  const flags = `--memory ${MEMORY_MIB}MiB --max-value-bytes ${VALUE.length} --replication 2`;
  await using cluster = await ProcessCluster.start(3, flags.split(' '));
  const restart = async (): Promise<void> => {
    await Promise.all(cluster.nodes.map((node) => node.stop()));
    for (const [i, node] of cluster.nodes.entries()) node.launch(groups[i]?.script);
    await cluster.ready();
  };
  const expectNoKillDuring = async (what: string, load: () => Promise<unknown>): Promise<void> => {
    await load().finally(() => {
      expect(
        groups.map(({ kills }) => kills),
        what,
      ).toEqual([0, 0, 0]);
    });
  };
  await restart();
  const open = () => connect({ endpoints: cluster.endpoints, codec: bytesCodec, ...TIMEOUT });
  const n1 = cluster.node('n1').endpoint;
  const unary = openUnaryClient(n1, TIMEOUT);
  using _ = { [Symbol.dispose]: () => unary.close() };
  await using kv = await open();

  await expectNoKillDuring('puts over many connections', () =>
    times(KEY_COUNT / 3, async (client) => {
      await using own = await open();
      await times(3, (i) => own.put(keyOf(3 * client + i), VALUE));
    }),
  );
  await restart();
  await expectNoKillDuring('gets over many connections, after a start', () =>
    times(BURST / 20, async (client) => {
      await using own = await open();
      const gets = times(20, async (i) => isValue(await own.get(keyOf(20 * client + i))));
      expect(await gets).not.toContain(false);
    }),
  );
  await expectNoKillDuring('unary gets', () =>
    times(BURST, async (i) => void (await unary.get(Buffer.from(keyOf(i))))),
  );
  await expectNoKillDuring('scans', () =>
    times(20, async (i) => {
      for await (const { value } of kv.scan({ gte: keyOf(i), limit: 2 }))
        expect(isValue(value)).toBe(true);
    }),
  );
  await expectNoKillDuring('watches', () =>
    times(10, async () => {
      let seen = 0;
      for await (const change of kv.watch({ prefix: 'large/', from: 'everything' }))
        if (change.type === 'put' && isValue(change.value) && ++seen === 2) break;
    }),
  );
  await expectNoKillDuring(
    'unary puts, of which the last may wait beyond their deadline',
    async () => {
      using connection = new RawConnection(n1);
      const put = asMessage(
        v1.PutRequest.encode({ key: Buffer.from('put'), value: VALUE }).finish(),
      );
      const call = () => connection.call(KV_SERVICE.put.path, { 'grpc-timeout': '15S' }).end(put);
      // At least one put must succeed, with the gRPC status 0.
      expect(await times(BURST, () => statusOf(call()))).toContain(0);
    },
  );
  await expectNoKillDuring('clients that stop reading or sending', async () => {
    const call = (kind: v1.CallKind, i: number) => ({
      kind,
      id: i + 1,
      key: Buffer.from(keyOf(i)),
      ...TIMEOUT,
    });
    const gets = frameOf(...(await times(4, (i) => call(v1.CallKind.CALL_GET, i))));
    // The last byte is missing, so the node keeps waiting for the rest.
    const put = frameOf({ ...call(v1.CallKind.CALL_PUT, 0), record: VALUE }).subarray(0, -1);
    const blockedClients = await times(BURST, () => new RawConnection(n1));
    for (const [i, connection] of blockedClients.entries()) connection.channel(i % 2 ? gets : put);
    const evicted = () => blockedClients.filter(({ session }) => session.destroyed).length;
    await eventually('most are evicted', () => group1.kills > 0 || evicted() > BURST / 2);
    expect(isValue(await kv.get(keyOf(0)))).toBe(true);
    for (const { session } of blockedClients) session.destroy();
  });
  await expectNoKillDuring('deletePrefix', async () =>
    expect(await kv.deletePrefix('large/')).toBe(KEY_COUNT),
  );
});
