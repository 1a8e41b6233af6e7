// What each role may do on a real node with TLS. `orders` and `slow` are custom roles.
//
// A caller can use the SDK (`sdkAs`), single gRPC calls (`unaryAs`) or a bare gRPC client
// (`rawAs`). `codeOf` returns `ok` or the error code. The outcome `none` means that a failed
// request had no effect.

import { join } from 'node:path';
import { Client, credentials, status, type StatusObject } from '@grpc/grpc-js';
import { loadSync, type ServiceDefinition } from '@grpc/proto-loader';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import { encodeScanToken } from '../../../src/core/scans/scan-token.js';
import { connect } from '../../../src/index.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { PEER_SERVICE } from '../../../src/wire/messages/services.js';
import { codeFromWire } from '../../../src/wire/messages/status.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { text, until } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { ROOT } from '../../support/paths.js';
import { askAs } from '../../support/unary-calls.js';
import { endOf, GET, greet, HELLO, openRaw, send } from '../../unit/wire/raw-client.js';
import { accessBytes, codeOf, collect, setAccess } from '../../support/set-access.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { QueuePlace } from '../../../src/client/patterns/locks/queue-place.js';

const ROLES = {
  orders: { read: ['config/', 'election/seen'], write: ['orders/', 'lock/own', 'election/own'] },
  slow: { write: [''], perSecond: 1 },
};
/**
 * From the fewest rights to the most. `plain` is a client without TLS, which the node accepts too.
 */
const CALLERS = ['orders', 'reader', 'writer', 'admin', 'plain', 'node'];
/** This caller, and all callers with more rights. */
const atLeast = (least: string): string[] => CALLERS.slice(CALLERS.indexOf(least));

let cluster: InProcessCluster;
const identities = new Map([['plain', '']]);
const rawClients = new Map<string, Client>();

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, {
    tls: true,
    flags: { insecure: true, 'unsafe-faults': true },
  });
  const { endpoint } = cluster.node();
  rawClients.set('plain', new Client(endpoint, credentials.createInsecure()));
  for (const role of [...CALLERS, 'slow', 'unknown'].filter((each) => each !== 'plain')) {
    const identity = await cluster.ca.identity(role, `a-${role}`);
    identities.set(role, identity);
    const { context } = new IdentitySource(identity).identity;
    const tls = credentials.createFromSecureContext(context, {
      checkServerIdentity: () => undefined,
    });
    rawClients.set(role, new Client(endpoint, tls, { 'grpc.ssl_target_name_override': 'n1' }));
  }
  await setAccess(cluster, { roles: ROLES });
});

afterAll(async () => {
  for (const client of rawClients.values()) client.close();
  await cluster[Symbol.asyncDispose]();
});

const rawAs = (role: string) => rawClients.get(role) as Client;
const sdkAs = (role: string) =>
  connect({
    endpoints: cluster.endpoints,
    identity: identities.get(role),
    timeoutMs: 30_000,
    connectTimeoutMs: 30_000,
  });
const unaryAs = <T>(role: string, ask: (client: UnaryClient) => Promise<T>) =>
  askAs(identities.get(role) as string, cluster.node().endpoint, ask);

describe('each method of the proto', () => {
  const proto = loadSync(join(ROOT, 'proto/quorate.proto'));
  // Messages and enums have a `format`, and services do not.
  const methods = Object.values(proto)
    .filter((definition) => !('format' in definition))
    .flatMap((service) => Object.values(service as ServiceDefinition));
  /** Who may call it, with a key or range outside the prefixes of `orders`. */
  const ALLOWED: Readonly<Record<string, readonly string[]>> = {
    'Kv/Get': atLeast('reader'),
    'Kv/Scan': atLeast('reader'),
    'Kv/Changes': atLeast('reader'),
    'Kv/Hold': atLeast('reader'),
    'Kv/Put': atLeast('writer'),
    'Kv/Delete': atLeast('writer'),
    'Kv/Commit': atLeast('writer'),
    'Kv/Outcome': atLeast('writer'),
    // These two are checked item by item, as the tests below show.
    'Kv/Batch': CALLERS,
    'Kv/Channel': CALLERS,
    'Peer/Channel': atLeast('plain'),
    'Cluster/Describe': CALLERS,
    'Cluster/Status': CALLERS,
    'Cluster/Explain': atLeast('reader'),
    'Cluster/Verify': atLeast('admin'),
    'Cluster/CheckDisk': atLeast('admin'),
    'Cluster/Repair': atLeast('admin'),
    'Cluster/Init': atLeast('admin'),
    'Cluster/Finalize': atLeast('admin'),
    'Cluster/ChangeMembers': atLeast('admin'),
    'Cluster/FollowChange': atLeast('admin'),
    'Cluster/AnnounceStop': atLeast('admin'),
    'Cluster/Trace': atLeast('admin'),
    'Cluster/SamplePartition': atLeast('admin'),
    'Cluster/Slow': atLeast('admin'),
    'Cluster/Events': atLeast('admin'),
    // The forwarded call is checked, as forwarding.slow.test.ts shows.
    'Cluster/Forward': CALLERS,
    'Admin/GetFaults': atLeast('admin'),
    'Admin/SetFaults': atLeast('admin'),
  };

  test.each(methods.map((method) => [method.path.replace('/quorate.v1.', ''), method] as const))(
    '%s is allowed to exactly the roles that have its right',
    async (name, { path, requestStream, requestSerialize, responseDeserialize }) => {
      const results = CALLERS.map(async (role) => {
        // On the wire, every kind of method is a stream in both directions.
        const call = rawAs(role).makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
        call.on('error', () => {}).resume();
        const requestId = { wallMs: Date.now(), writer: text(role.padEnd(8)) };
        // Send a request that is valid and harmless. `Hold` only releases a snapshot, because one
        // for each caller would exceed the limit.
        if (name === 'Kv/Hold') call.write({ momentMs: 1, letGo: true });
        else if (name === 'Cluster/ChangeMembers') call.write({ kind: 'abort' });
        else if (name === 'Cluster/AnnounceStop') call.write({ intent: 'none' });
        else if (name === 'Cluster/Forward')
          call.write({ node: 'n1', method: '/quorate.v1.Cluster/Describe' });
        else if (name === 'Kv/Commit')
          call.write({ items: [{ key: text(`stock/${role}`), delete: true }] });
        else if (!requestStream)
          call.write({ key: text('stock/7'), requestId, traceId: 'a'.repeat(32) });
        call.end();
        const { code, metadata } = await new Promise<StatusObject>((resolve) => {
          call.on('status', resolve);
        });
        return [role, code === status.OK ? 'ok' : metadata.get('quorate-code')[0]];
      });
      expect(ALLOWED).toHaveProperty([name]);
      // The cluster exists already.
      const allowed = name === 'Cluster/Init' ? 'REFUSED' : 'ok';
      expect(await Promise.all(results)).toEqual(
        CALLERS.map((role) => [role, ALLOWED[name]?.includes(role) ? allowed : 'FORBIDDEN']),
      );
    },
  );

  test('on a channel, no kind of call but the ping succeeds without a right', async () => {
    const kinds = Object.entries(v1.CallKind).filter(([, kind]) => typeof kind === 'number');
    // Opens a channel, sends its Hello, and then one call of each kind, outside the role's
    // prefixes.
    const channel = openRaw(rawAs('orders'));
    greet(channel);
    const range = v1.RangeRequest.encode({ limit: 1 }).finish();
    for (const [at, [name, kind]] of kinds.entries()) {
      const body = /SCAN|CHANGES|HOLD/.test(name) ? range : text('');
      send(channel, { ...GET, id: at + 1, kind: kind as v1.CallKind, body });
    }
    await until(() => channel.answers.length === kinds.length);
    channel.stream.end();
    const others = channel.answers.filter(
      ({ code }) => !['FORBIDDEN', 'NOT_SUPPORTED'].includes(codeFromWire(code) ?? ''),
    );
    expect(others.map(({ id }) => kinds[id - 1]?.[0])).toEqual(['CALL_PING']);
  });
});

test('a transaction needs the right to write what it changes, and to read what it checks', async () => {
  await using kv = await sdkAs('orders');
  const begin = () => kv.transaction().check('config/tx', 'absent').put('orders/tx', '1');
  for (const transaction of [begin().delete('config/tx'), begin().check('stock/tx', 'absent')]) {
    await expect(transaction.commit()).rejects.toMatchObject({
      code: 'FORBIDDEN',
      outcome: 'none',
    });
  }
  expect(await kv.get('orders/tx')).toBeUndefined();
  const { requestId } = await begin().commit();
  expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
  await using reader = await sdkAs('reader');
  await expect(reader.outcome(requestId)).rejects.toMatchObject({ code: 'FORBIDDEN' });
});

test('a node cannot greet under another name than that of its certificate', async () => {
  // The name in this certificate is `a-node`.
  const channel = openRaw(rawAs('node'), PEER_SERVICE.channel);
  greet(channel, { ...HELLO, nodeId: 'n3' });
  expect(await endOf(channel)).toMatchObject({ code: 'UNAUTHENTICATED' });
});

test.each([
  ['orders', 'orders/', 'ok', 'ok'],
  ['orders', 'config/', 'ok', 'FORBIDDEN'],
  ['orders', 'orders', 'FORBIDDEN', 'FORBIDDEN'],
  ['reader', 'r/', 'ok', 'FORBIDDEN'],
  ['writer', 'w/', 'ok', 'ok'],
  ['admin', 'a/', 'ok', 'ok'],
  ['node', 'n/', 'ok', 'ok'],
  ['plain', 'p/', 'ok', 'ok'],
])(
  'for %s under the prefix %s, reads are %s and writes are %s',
  async (role, prefix, read, write) => {
    await using root = await sdkAs(role);
    const kv = root.namespace(prefix);
    const key = text(`${prefix}unary`);
    await unaryAs(role, async (unary) => {
      const reads = [
        kv.get('1'),
        kv.get('1', { consistency: 'LINEARIZABLE' }),
        collect(kv.scan({ pageSize: 1, reverse: true })),
        collect(kv.watch(), 1),
        collect(kv.election('e').observe(), 1),
        unary.get(key),
        unary.scan({ prefix: text(prefix) }),
        unary.explain(key),
        unary.explainLocal(key),
      ];
      expect(await Promise.all(reads.map(codeOf))).toEqual(reads.map(() => read));
      const writes = [
        kv.put('1', '1'),
        kv.delete('2'),
        kv.cas('3', { expect: 'absent' }, '1'),
        kv.atomic('4', () => '1'),
        kv.counter('5').add(1),
        kv.lock('l').then((lock) => lock.release()),
        kv
          .election('e')
          .campaign('me')
          .then((term) => term.resign()),
        unary.put(key, text('1')),
        unary.delete(key),
        unary.outcome(text(`${prefix}6`), { ...ZERO_VERSION, wallMs: Date.now() }),
      ];
      expect(await Promise.all(writes.map(codeOf))).toEqual(writes.map(() => write));
    });
  },
);

test('a lock and an election need the right to their own key', async () => {
  await using kv = await sdkAs('orders');
  expect(await (await kv.lock('own')).release()).toBe(true);
  expect(await (await kv.election('own').campaign('me')).resign()).toBe(true);
  expect(await collect(kv.election('seen').observe(), 1)).toEqual([undefined]);
  expect(await codeOf(kv.election('seen').campaign('me'))).toBe('FORBIDDEN');
  expect(await codeOf(kv.lock('other'))).toBe('FORBIDDEN');
});

test('a place in the queue of a lock needs the right to write it', async () => {
  await using kv = await sdkAs('orders');
  // Joins the queue of waiters for a key. For a free lock, the turn comes without a handover.
  const turnAt = (key: string) =>
    new QueuePlace(connectionOf(kv), text(key)).waitForTurn(30_000, new AbortController().signal);
  await expect
    .poll(() => turnAt('lock/own/free'), { timeout: 30_000 })
    .toMatchObject({ isHandedOver: false });
  // The role may only read this key. `no queue` means that no node accepts the waiter.
  expect(await turnAt('election/seen')).toBe('no queue');
});

test('each item of a batch is checked by itself, and a refused one is not stored', async () => {
  const keys = ['orders/a', 'config/a', 'orders/b'];
  await using kv = await sdkAs('orders');
  expect(await kv.batch(keys.map((key) => ({ type: 'put', key, value: '1' })))).toMatchObject([
    { ok: true },
    { error: { code: 'FORBIDDEN', outcome: 'none', retryable: false } },
    { ok: true },
  ]);
  const puts = keys.map((key) => ({ kind: 'put' as const, key: text(key), value: text('2') }));
  const results = await unaryAs('orders', (unary) =>
    unary.batch([...puts, { kind: 'get', key: text('x') }]),
  );
  expect(results.map(({ code }) => code)).toEqual([undefined, 'FORBIDDEN', undefined, 'FORBIDDEN']);
  expect(await kv.getMany(keys)).toEqual(['2', undefined, '2']);
  expect(cluster.log.join('\n')).toMatch(
    /"audit":"denied","who":"orders\/a-orders".*"call":"put","key":/,
  );
});

test('a scan cannot leave its prefix, neither by its bounds nor by its token', async () => {
  // `0` follows `/`, so this is the whole prefix. The token below resumes at `a`, outside it.
  const range = { gte: text('orders/'), lt: text('orders0'), reverse: false };
  const { clusterId } = await cluster.node().status();
  const token = encodeScanToken({ ...range, clusterId }, text('a'));
  await unaryAs('orders', async (unary) => {
    await expect(unary.scan({ ...range, token })).rejects.toThrow(/^token: /);
    await expect(unary.scan({ gte: range.gte })).rejects.toThrow(
      '"config/", "election/seen", "orders/"',
    );
    expect(await codeOf(unary.scan({ ...range, gte: text('config/') }))).toBe('FORBIDDEN');
  });
});

test.each(CALLERS)(
  '%s reaches no reserved key, except the access record: over TLS, readers read it and admins change it',
  async (role) => {
    await unaryAs(role, async (unary) => {
      const isAdmin = role === 'admin' || role === 'node';
      const read = role === 'orders' || role === 'plain' ? 'FORBIDDEN' : 'ok';
      const calls = [unary.get(ACCESS_KEY), unary.explain(ACCESS_KEY), unary.delete(ACCESS_KEY)];
      expect(await Promise.all(calls.map(codeOf))).toEqual([
        read,
        read,
        // An admin has the right, but the record cannot be deleted.
        isAdmin ? 'INVALID_ARGUMENT' : 'FORBIDDEN',
      ]);
      expect(await codeOf(unary.put(reservedKey('tx/1'), text('1')))).toBe('FORBIDDEN');
    });
  },
);

// A probe is a reserved key that exists for test writes.
test.each(CALLERS)('%s may write a probe only if it may write all keys', async (role) => {
  const code = await unaryAs(role, (unary) => codeOf(unary.delete(reservedKey('probe/n1'))));
  expect(code).toBe(atLeast('writer').includes(role) ? 'ok' : 'FORBIDDEN');
});

test('scans, watches and the count of keys pass over the access record', async () => {
  await using kv = await sdkAs('admin');
  // Reserved keys begin with 0xff, so this key sorts after the access record.
  await kv.put(Uint8Array.of(0xff, 0xff), 'after');
  const prefix = Uint8Array.of(0xff);
  expect(await collect(kv.scan({ prefix, pageSize: 1 }))).toMatchObject([{ value: 'after' }]);
  expect(await collect(kv.watch({ prefix }), 2)).toMatchObject([
    { type: 'reset' },
    { value: 'after' },
  ]);
  expect(await collect(kv.scan({ keysOnly: true }))).toHaveLength(
    (await cluster.node().status()).contents?.keys ?? -1,
  );
});

test('a write of the access record must be a compare-and-set of a valid record that stays', async () => {
  const valid = accessBytes({});
  const cas = { consistency: 'LINEARIZABLE', expect: { kind: 'absent' } } as const;
  const ahead = accessBytes({ revoked: { n1: new Date(Date.now() + 3_600_000) } });
  await unaryAs('admin', async (unary) => {
    await expect(unary.put(ACCESS_KEY, valid)).rejects.toThrow(/^expect: /);
    await expect(unary.put(ACCESS_KEY, valid, { ...cas, consistency: 'ONE' })).rejects.toThrow(
      /^expect: /,
    );
    await expect(unary.put(ACCESS_KEY, valid, { ...cas, ttlMs: 60_000 })).rejects.toThrow(
      'cannot expire',
    );
    await expect(unary.put(ACCESS_KEY, text('{'), cas)).rejects.toThrow('is not JSON');
    await expect(unary.put(ACCESS_KEY, ahead, cas)).rejects.toThrow(/^revoked.n1: .* ahead/);
  });
});

test('each item of a batch counts against the rate of its role, and other roles are served', async () => {
  const items = Array.from({ length: 200 }, () => ({ kind: 'get' as const, key: text('k') }));
  const [slow = [], other = []] = await Promise.all(
    ['slow', 'reader'].map((role) => unaryAs(role, (unary) => unary.batch(items))),
  );
  // `slow` may make one call per second. The bound of 130 leaves room for a slow machine.
  expect(slow[0]?.code).toBeUndefined();
  expect(
    slow.filter(({ code, outcome }) => code === 'OVERLOADED' && outcome === 'none').length,
  ).toBeGreaterThan(130);
  expect(other.map(({ code }) => code)).toEqual(items.map(() => undefined));
});

test('a change of roles holds for open connections and watches, and is in the audit log', async () => {
  await using kv = await sdkAs('orders');
  const watched = codeOf(collect(kv.watch({ prefix: 'config/' })));
  expect(await codeOf(kv.get('config/1'))).toBe('ok');
  // The role `unknown` is not defined until the next change, which also takes all rights from
  // `orders`.
  await unaryAs('unknown', async (unary) => {
    expect(await codeOf(unary.get(text('k')))).toBe('UNAVAILABLE');
    await setAccess(cluster, { roles: { orders: {}, unknown: { write: [''] } } });
    await unary.put(text('config/1'), text('1'));
  });
  expect([await codeOf(kv.get('config/1')), await watched]).toEqual(['FORBIDDEN', 'FORBIDDEN']);
  expect(cluster.log.join('\n')).toMatch(/"audit":"admin","who":"node\/n1".*deleted role slow/);
});
