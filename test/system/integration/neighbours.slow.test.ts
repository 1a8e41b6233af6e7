// One client must not harm another. A quiet client works beside each kind of disruptive neighbor.
// None of its calls may fail or wait for memory, and the neighbor must leave nothing behind.
//
// A `RawConnection` sends only the bytes that the test writes, and reads only if the test does.
// `statusOf` returns a call's gRPC status, which is 0 for success. A node's `callBytes` is the
// memory that running calls hold, and `bufferBytes` is the memory of unsent responses and partly
// received requests.
import { once } from 'node:events';
import { constants } from 'node:http2';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { bytesCodec, connect } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { CLUSTER_SERVICE, KV_SERVICE } from '../../../src/wire/messages/services.js';
import { damageBlock } from '../../support/damaged-block.js';
import { eventually } from '../../support/eventually.js';
import { recordOf, text } from '../../support/fake-node.js';
import { type NodeProcess, ProcessCluster } from '../../support/process-cluster.js';
import { asMessage, frameOf, RawConnection, statusOf } from '../../support/raw-calls.js';
import { TcpProxy } from '../../support/tcp-proxy.js';

/** Long enough that the speed of the machine decides nothing. */
const TIMEOUT = { timeoutMs: 60_000 };
const LARGE = 'x'.repeat(1_000_000);
/** Large enough to count against a node's memory budget, so that its calls could have to wait. */
const SMALL = Buffer.alloc(2_000, 's');
const STORED = Array.from({ length: 30 }, (_, i) => `quiet/stored/${String(i).padStart(2, '0')}`);

let cluster: ProcessCluster;
let quiet: Awaited<ReturnType<typeof open>>;
let rounds = 0;
/** Functions that close what the current neighbor has opened. */
const closers: (() => unknown)[] = [];

const open = () => connect({ endpoints: cluster.endpoints, codec: bytesCodec, ...TIMEOUT });

function times<T>(count: number, make: (i: number) => T): T[] {
  return Array.from({ length: count }, (_, i) => make(i));
}

function openRaw(endpoint: string): RawConnection {
  const connection = new RawConnection(endpoint);
  closers.push(() => connection.session.destroy());
  return connection;
}

/** Opens `count` connections to each node. */
const openRawToEach = (count: number) =>
  cluster.endpoints.flatMap((at) => times(count, () => openRaw(at)));

async function openSdk() {
  const kv = await open();
  closers.push(() => kv.close());
  return kv;
}

async function countersOf({ endpoint }: NodeProcess) {
  const client = openUnaryClient(endpoint, TIMEOUT);
  const asked = Promise.all([client.status(), client.slow()]);
  const [{ load }, { clients }] = await asked.finally(() => client.close());
  return { ...(load as NonNullable<typeof load>), clients };
}

type Counters = Awaited<ReturnType<typeof countersOf>>;
const counters = () => Promise.all(cluster.nodes.map(countersOf));
const untilAll = (what: string, holds: (counters: Counters) => boolean) =>
  eventually(what, async () => (await counters()).every(holds));

const get = { kind: v1.CallKind.CALL_GET, key: text('large'), ...TIMEOUT };
const gets = frameOf(...times(20, (i) => ({ ...get, id: i + 1 })));
const put = (id: number) => {
  const record = recordOf('upload', LARGE, Date.now());
  return frameOf({ ...get, kind: v1.CallKind.CALL_PUT, id, key: text('upload'), record });
};
const unaryGet = v1.GetRequest.encode({ key: text('large') }).finish();
const unaryPut = v1.PutRequest.encode({ key: text('upload'), value: text(LARGE) }).finish();
const forwardedGet = asMessage(
  v1.ForwardRequest.encode({ node: 'n2', method: KV_SERVICE.get.path, request: unaryGet }).finish(),
);

/**
 * Each function starts a disturbance, and resolves once it is in effect. It may return a function
 * that the test awaits before it closes the neighbor's connections.
 */
const NEIGHBORS: Record<string, () => Promise<(() => Promise<unknown>) | void>> = {
  async 'an idle crowd'() {
    const idle = openRawToEach(60);
    await Promise.all(idle.map((one) => once(one.channel(Buffer.of()), 'response')));
    await eventually('every connection has the full flow-control window', () =>
      idle.every(({ session }) => session.remoteSettings.initialWindowSize === 1024 * 1024),
    );
  },

  async 'slow readers'() {
    for (const one of openRawToEach(4)) one.channel(gets);
    for (const one of openRawToEach(1))
      times(20, () => one.call(KV_SERVICE.get.path).end(asMessage(unaryGet)));
    await untilAll('answers wait', (has) => has.bufferBytes >= 10e6 && has.callBytes === 0);
  },

  async 'slow senders'() {
    // Send only a part of each put, so that the nodes keep waiting for the rest.
    for (const one of openRawToEach(10)) one.channel(put(1).subarray(0, -1));
    for (const one of openRawToEach(2))
      one.call(KV_SERVICE.put.path).write(asMessage(unaryPut).subarray(0, 50_000));
    await untilAll('parts wait', ({ bufferBytes }) => bufferBytes >= 12e6);
  },

  async 'far clients'() {
    const proxy = await TcpProxy.start(cluster.endpoints);
    proxy.requestDelayMs = proxy.responseDelayMs = 40;
    closers.push(() => proxy[Symbol.dispose]());
    const ended = times(3, () => {
      const channel = openRaw(proxy.endpoint).channel(frameOf({ ...get, id: 1 }));
      return statusOf(channel.end(Buffer.concat(times(6, (i) => put(100 + i)))));
    });
    return async () => expect(await Promise.all(ended)).toEqual([0, 0, 0]);
  },

  async 'large values'() {
    const before = await counters();
    const leaving = new AbortController();
    const clients = await Promise.all(times(2, openSdk));
    const working = clients.flatMap((kv, client) =>
      times(8, async (i) => {
        while (!leaving.signal.aborted)
          await (i < 2 ? kv.put(`large/${client}`, text(LARGE)) : kv.get('large'));
      }),
    );
    await eventually('large values wait', async () =>
      (await counters()).some(({ memoryWaits }, i) => memoryWaits > (before[i]?.memoryWaits ?? 0)),
    );
    return () => {
      leaving.abort();
      return Promise.all(working);
    };
  },

  async 'calls that are cancelled or too late'() {
    const connection = openRaw(cluster.node('n1').endpoint);
    const forward = (headers = {}) => connection.call(CLUSTER_SERVICE.forward.path, headers);
    // These calls stay open until their deadline of 50 ms has passed.
    const late = times(100, async () => {
      const call = forward({ 'grpc-timeout': '50m' });
      call.write(forwardedGet);
      await statusOf(call);
      call.end();
    });
    await Promise.all(late);
    const abandoned = times(20, async () => {
      const call = forward().end(forwardedGet);
      await Promise.race([once(call, 'response'), once(call, 'close')]);
      call.close(constants.NGHTTP2_CANCEL);
    });
    await Promise.all(abandoned);
    const cancelled = v1.CallFrame.encode({ cancelled: times(20, (i) => i + 1) }).finish();
    for (const one of openRawToEach(1))
      one.channel(Buffer.concat([gets, asMessage(cancelled)])).resume();
    return async () => {
      // While their connections are still open.
      await untilAll('nothing is held', (has) => has.callBytes + has.bufferBytes === 0);
      const calls = times(20, () => statusOf(forward().end(forwardedGet)));
      expect(await Promise.all(calls)).toEqual(times(20, () => 0));
    };
  },

  async 'one damaged block on each node'() {
    for (const [i, node] of cluster.nodes.entries()) {
      await node.stop();
      // A different key on each node, so that every key keeps intact replicas.
      await damageBlock(join(cluster.folder, node.id), STORED[8 * i + 5] as string);
    }
    for (const node of cluster.nodes) node.launch();
    await cluster.ready();
  },
};

beforeAll(async () => {
  cluster = await ProcessCluster.start(3, ['--memory', '256MiB']);
  quiet = await open();
  await quiet.put('large', text(LARGE), { consistency: 'ALL' });
  await Promise.all(STORED.map((key) => quiet.put(key, SMALL, { consistency: 'ALL' })));
});

afterAll(async () => {
  await quiet.close();
  await cluster[Symbol.asyncDispose]();
});

async function quietRound(): Promise<void> {
  const key = `quiet/new/${rounds++}`;
  await quiet.put(key, SMALL);
  expect(SMALL.equals((await quiet.get(key)) as Uint8Array)).toBe(true);
  await quiet.put(`${key}/linear`, SMALL, { consistency: 'LINEARIZABLE' });
  await quiet.transaction().put(`${key}/a`, SMALL).put(`${key}/b`, SMALL).commit();
  const keys = [];
  for await (const entry of quiet.scan({ prefix: 'quiet/stored/' }))
    keys.push(Buffer.from(entry.key).toString());
  expect(keys).toEqual(STORED);
}

test.each(Object.entries(NEIGHBORS))(
  'a quiet client neither fails nor waits beside %s',
  async (_, disturb) => {
    try {
      const end = await disturb();
      for (let i = 0; i < 5; i++) await quietRound();
      await end?.();
    } finally {
      await Promise.all(closers.splice(0).map(async (close) => close()));
    }
    await untilAll(
      'only the quiet client is left, and nothing is held',
      ({ clients, callBytes, bufferBytes }) =>
        callBytes + bufferBytes === 0 && clients.length === 1 && clients[0]?.inFlight === 0,
    );
    // On no node has a call of the quiet client waited for memory.
    expect((await counters()).map(({ clients }) => clients[0]?.waits)).toEqual([0, 0, 0]);
  },
);
