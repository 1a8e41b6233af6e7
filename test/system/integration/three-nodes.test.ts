// The tests share one cluster, and run in order. `kv` is the SDK, which chooses its coordinators,
// and `client(id)` calls only that node. An error with the outcome `none` means that nothing was
// written.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { connect, type Kv, type KvError } from '../../../src/index.js';
import { openUnaryClient, type UnaryClient } from '../../../src/wire/client/unary-client.js';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import { eventually } from '../../support/eventually.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { untilState } from '../../support/readiness.js';

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

describe('three nodes, each a process of its own', () => {
  let cluster: ProcessCluster;
  let kv: Kv<string>;
  let clients: Record<string, UnaryClient>;

  beforeAll(async () => {
    cluster = await ProcessCluster.start(3);
    kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
    clients = Object.fromEntries(
      cluster.nodes.map(({ id, endpoint }) => [
        id,
        openUnaryClient(endpoint, { timeoutMs: 40_000 }),
      ]),
    );
  });

  afterAll(async () => {
    await kv.close();
    for (const client of Object.values(clients)) client.close();
    await cluster[Symbol.asyncDispose]();
  });

  const client = (id: string): UnaryClient => clients[id] as UnaryClient;

  test('a write through one node can be read through all others, and is on every disk', async () => {
    const { version } = await kv.put('shared', 'by all', { consistency: 'ALL' });
    for (const id of ['n1', 'n2', 'n3']) {
      const entry = await client(id).get(bytes('shared'));
      expect([entry.found, Buffer.from(entry.value).toString(), entry.version]).toEqual([
        true,
        'by all',
        version,
      ]);
    }
    const { replicas } = await client('n2').explain(bytes('shared'));
    expect(replicas.map(({ node }) => node).sort()).toEqual(['n1', 'n2', 'n3']);
    const { digest } = replicas[0] as (typeof replicas)[number];
    // Compared as whole objects, so that a failure shows the answer of the replica.
    expect(replicas.filter((replica) => replica.digest !== digest)).toEqual([]);
  });

  test('a killed node loses no acknowledged write, and reads repair the writes that it missed', async () => {
    const entries = Array.from({ length: 500 }, (_, i) => [`kill/${i}`, `value ${i}`] as const);
    await kv.putMany(entries, { consistency: 'ALL' });
    const victim = cluster.node('n2');
    await victim.stop('SIGKILL');
    // QUORUM needs only two of the three replicas.
    await kv.putMany(entries.map(([key]) => [key, 'newer'] as const));
    expect(new Set(await kv.getMany(entries.map(([key]) => key)))).toEqual(new Set(['newer']));
    victim.launch();
    await cluster.ready();
    const onVictim = await client('n2').scan({ prefix: bytes('kill/'), consistency: 'ONE' });
    expect(onVictim.entries.length).toBe(500);
    // Reads through the restarted node repair the keys that they read.
    expect(
      new Set(
        await kv.getMany(
          entries.map(([key]) => key),
          { consistency: 'ALL' },
        ),
      ),
    ).toEqual(new Set(['newer']));
    const { replicas } = await client('n1').explain(bytes('kill/7'));
    expect(new Set(replicas.map(({ digest }) => digest)).size).toBe(1);
  });

  test('without a majority, QUORUM writes are refused without effect, and ONE still works', async () => {
    await cluster.node('n2').stop('SIGKILL');
    await cluster.node('n3').stop('SIGKILL');
    const unary = client('n1');
    await eventually('n1 knows that its peers are gone', async () =>
      (await unary.status()).peers.every(({ state }) => state !== 'connected'),
    );
    const error = await unary.put(bytes('alone'), bytes('x')).catch((e: unknown) => e as KvError);
    expect(error).toMatchObject({ code: 'NO_QUORUM', outcome: 'none', retryable: true });
    expect((error as KvError).message).toMatch(/2 of 3/);
    expect((await unary.get(bytes('alone'), { consistency: 'ONE' })).found).toBe(false);
    await unary.put(bytes('alone'), bytes('x'), { consistency: 'ONE' });
    expect((await unary.get(bytes('alone'), { consistency: 'ONE' })).found).toBe(true);
    cluster.node('n2').launch();
    cluster.node('n3').launch();
    await cluster.ready();
  });

  test('after SIGTERM, a node finishes its requests, so that no client sees an error', async () => {
    const puts = Array.from({ length: 2_000 }, (_, i) => kv.put(`term/${i}`, 'v'));
    const code = await cluster.node('n1').stop('SIGTERM');
    expect(code).toBe(0);
    await Promise.all(puts);
    cluster.node('n1').launch();
    await cluster.ready();
    const keys = Array.from({ length: 2_000 }, (_, i) => `term/${i}`);
    expect(new Set(await kv.getMany(keys))).toEqual(new Set(['v']));
  });

  test('requests of every kind end while a node is frozen, whatever their timeout', async () => {
    const patient = kv.with({ timeoutMs: 60_000 });
    const keys = Array.from({ length: 30 }, (_, i) => `pause/${i}`);
    const { hedgedRequests } = kv.cluster();
    const n3 = cluster.node('n3');
    // On a busy machine, long round trips can make the SDK regard n3 as lagging or far away. The
    // SDK would then send n3 no request.
    await eventually(
      'n3 is in use',
      () =>
        kv.cluster().members.every(({ connected, lagging }) => connected && !lagging) &&
        connectionOf(kv).map.nodes.some(
          ({ nodeId, roundTrips }) => nodeId === 'n3' && !roundTrips.isFar,
        ),
    );
    n3.signal('SIGSTOP');
    try {
      await Promise.all(
        keys.flatMap((key) => [
          patient.put(key, 'v'),
          patient.get(key),
          patient.delete(`gone/${key}`),
          patient.cas(`cas/${key}`, { expect: 'absent' }, 'v'),
          patient.counter(`sum/${key}`).add(),
          patient.atomic([`a/${key}`, `b/${key}`], (values) => values.map((was = '') => `${was}v`)),
          patient.lock(`lock/${key}`).then((lock) => lock.release()),
          patient.scan({ prefix: 'shared' })[Symbol.asyncIterator]().next(),
        ]),
      );
      expect(kv.cluster().hedgedRequests).toBeGreaterThan(hedgedRequests);
      await using newClient = await connect({
        endpoints: [n3.endpoint, ...cluster.endpoints],
        ...PATIENT,
      });
      expect(new Set(await newClient.getMany(keys))).toEqual(new Set(['v']));
    } finally {
      n3.signal('SIGCONT');
    }
    await cluster.ready();
    // n3 has resumed with the first attempts still in its socket. None may apply a second time.
    const once = await kv.getMany(
      keys.flatMap((key) => [`sum/${key}`, `a/${key}`]),
      { consistency: 'LINEARIZABLE' },
    );
    expect(once).toEqual(keys.flatMap(() => ['1', 'v']));
  });

  test('a node with a wrong clock coordinates only reads until its clock is right', async () => {
    const unary = client('n1');
    await kv.put('skew', 'before', { consistency: 'ALL' });
    // Far more than the 500 ms by which clocks may differ.
    await unary.setFaults({ ...NO_FAULT_SETTINGS, skewMs: 5_000 });
    await untilState([cluster.node('n1')], 'quarantined');
    await expect(unary.put(bytes('skew'), bytes('x'))).rejects.toMatchObject({
      code: 'QUARANTINED',
      outcome: 'none',
    });
    expect((await unary.get(bytes('skew'))).found).toBe(true);
    await eventually('only the health check for writes fails', async () => {
      const writes = await unary.health('quorate.v1.Kv.writes');
      return writes === 'NOT_SERVING' && (await unary.health('quorate.v1.Kv')) === 'SERVING';
    });
    // The SDK uses the other nodes, and the wrong clock does not affect its versions.
    await kv.put('skew', 'after');
    await unary.setFaults(NO_FAULT_SETTINGS);
    await untilState([cluster.node('n1')], 'serving');
    await unary.put(bytes('skew'), bytes('again'));
  });

  test('a node that is cut off loses its majority, and the others keep serving', async () => {
    await client('n1').setFaults({
      ...NO_FAULT_SETTINGS,
      dropTo: ['n2', 'n3'],
      dropFrom: ['n2', 'n3'],
    });
    await kv.put('partitioned', 'kept', { timeoutMs: 20_000 });
    const cut = openUnaryClient(cluster.node('n1').endpoint, { timeoutMs: 1_000 });
    await expect(cut.put(bytes('cut off'), bytes('x'))).rejects.toMatchObject({
      code: expect.stringMatching(/TIMED_OUT|NO_QUORUM/) as string,
    });
    cut.close();
    await client('n1').setFaults(NO_FAULT_SETTINGS);
    await cluster.ready();
    expect(await kv.get('partitioned')).toBe('kept');
  });
});
