// Tests that one connection's calls on a key take effect in call order, even if they are not
// awaited. `cluster.script` makes the earlier calls slow, or fail, so that later calls could
// overtake them.
//
// A fake node otherwise responds after 1 ms of virtual time, and `cluster.sent` lists the calls. A
// call that hangs gets no response, but takes effect if `stores` is set. The `outcome` of a failure
// is `none` if the request certainly had no effect, and otherwise `unknown`. `kv.outcome` then
// tells whether the request was `applied`, or will `never` take effect.

import { describe, expect, test } from 'vitest';
import { WritePhases } from '../../../cli/gateway/write-phases.js';
import { REQUEST_WINDOW } from '../../../src/client/connection/tuning.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { LONG_SILENCE_MS } from '../../../src/core/load/tuning.js';
import { KeyOrder, type OrderedWrite } from '../../../src/client/requests/ordering/key-order.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { compareVersions } from '../../../src/core/records/version.js';
import type { Consistency, Kv, KvError } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { FakeCluster, type Behavior } from './fake-cluster.js';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const SLOW: Behavior = { kind: 'serve', delayMs: 20 };
const HANG: Behavior = { kind: 'hang', stores: false };
const NO_QUORUM: Behavior = { kind: 'refuse', code: 'NO_QUORUM', outcome: 'none' };
const DRIFT: Behavior = { kind: 'refuse', code: 'CLOCK_DRIFT', outcome: 'none' };

/** A session remembers the versions of this many keys. It must evict some to accept another. */
const SESSION_KEYS = 1_024;

const upTo = (length: number) => Array.from({ length }, (_, n) => n);
/** Resolves with 'ok', or with the error's code and outcome. */
const codeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'ok',
    ({ code, outcome }: KvError) => `${code} ${outcome}`,
  );

/** Runs `scene` with a connection to a fake cluster, and advances virtual time until it ends. */
async function withFakeCluster(
  scene: (kv: Kv<string>, cluster: FakeCluster) => Promise<void>,
): Promise<void> {
  const cluster = new FakeCluster();
  let hasEnded = false;
  const playing = scene(await cluster.connect(), cluster).finally(() => (hasEnded = true));
  playing.catch(() => undefined);
  for (let ms = 0; ms < 20_000; ms += 10) if (!hasEnded) await cluster.time.advance(10);
  await playing;
}

describe('a read', () => {
  test.each(['QUORUM', 'LINEARIZABLE', 'ONE'] as const)(
    'at %s sees the put and the delete before it, without a further request',
    (consistency) =>
      withFakeCluster(async (base, cluster) => {
        const kv = base.with({ consistency });
        cluster.script = [SLOW];
        const putting = kv.put('k', 'v', { ttlMs: 60_000 });
        const entry = await kv.getEntry('k');
        const { version, expiresAtMs } = await putting;
        expect(entry).toMatchObject({ value: 'v', version, expiresAtMs });
        cluster.script = [SLOW];
        void kv.delete('k');
        expect(await kv.get('k')).toBeUndefined();
        expect(cluster.sent).toHaveLength(4);
      }),
  );

  test('sees the writes of other views, of batches and of sessions', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [SLOW, SLOW, SLOW, SLOW];
      void kv.namespace('a/').put('k', '1');
      void kv.putMany([['b', '2']]);
      void kv.session().put('c', '3');
      void kv.cas('d', { expect: 'absent' }, '4');
      const keys = ['a/k', 'b', 'c', 'd'];
      const reads = [kv.getMany(keys), Promise.all(keys.map((key) => kv.session().get(key)))];
      for (const values of await Promise.all(reads)) expect(values).toEqual(['1', '2', '3', '4']);
    }));

  test('sees the write of a session that must evict keys first', () =>
    withFakeCluster(async (kv, cluster) => {
      const session = kv.session();
      await Promise.all(upTo(SESSION_KEYS).map((n) => session.put(`${n}`, '')));
      cluster.script = [SLOW];
      const putting = session.put('k', 'v');
      expect(await kv.get('k')).toBe('v');
      await putting;
    }));

  test('does not return a write that has failed, whose condition did not match, or that has expired', () =>
    withFakeCluster(async (kv, cluster) => {
      await kv.put('k', 'old');
      cluster.script = [{ kind: 'refuse', code: 'INVALID_ARGUMENT', outcome: 'none' }, SLOW];
      void codeOf(kv.put('k', 'refused'));
      void kv.cas('k', { expect: 'absent' }, 'lost');
      expect(await kv.get('k')).toBe('old');
      cluster.script = [SLOW];
      void kv.put('k', 'brief', { ttlMs: 10 });
      // The value expires after 10 ms, and the put takes 20 ms.
      expect(await kv.get('k')).toBeUndefined();
    }));

  test('at QUORUM does not fall back to its outdated first response if its reread for a write at ONE fails', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [SLOW, SLOW];
      void kv.put('k', 'on a majority');
      void kv.put('k', 'on one', { consistency: 'ONE' });
      const reading = kv.get('k');
      cluster.script = [{ kind: 'refuse', code: 'REFUSED', outcome: 'none' }];
      expect(await reading).toMatch(/^on /);
    }));

  test('that must read again does not miss its write behind a backlog of later calls', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [SLOW, { kind: 'serve' }];
      void kv.put('k', 'v');
      // Only a node can provide a receipt, so the get cannot use the put's own record.
      const reading = kv.getEntry('k', { consistency: 'ONE', receipt: true });
      for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 100 };
      // These fill the request window four times, which outlasts the timeout of the second read.
      const backlog = upTo(4 * REQUEST_WINDOW.calls).map((n) => kv.get(`other/${n}`));
      expect(await reading).toMatchObject({ value: 'v' });
      await Promise.all(backlog);
    }));

  test('waits for no write that began after it', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [SLOW, SLOW];
      void kv.put('k', 'before');
      const reading = kv.get('k');
      for (const node of cluster.nodes) node.behavior = HANG;
      void codeOf(kv.put('k', 'after'));
      expect(await reading).toBe('before');
      // Only as long as the first put has taken.
      expect(cluster.time.clock.monotonicMs() - (cluster.sent[0]?.atMs ?? 0)).toBe(20);
    }));

  test('waits for no write of another key, even if their hashes are equal', () =>
    withFakeCluster(async (kv, cluster) => {
      const [one, other] = findCollidingKeys();
      cluster.script = [HANG];
      void codeOf(kv.put(one, 'v', LINEARIZABLE));
      expect(await kv.get(other)).toBeUndefined();
      await kv.put(other, 'v');
      // One round trip each for the get and the put.
      expect(cluster.time.clock.monotonicMs() - (cluster.sent[0]?.atMs ?? 0)).toBe(2);
    }));

  test('that waits for a write still obeys its own timeout and signal', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [{ kind: 'serve', delayMs: 900 }];
      let isWritten = false;
      void kv.put('k', 'v').then(() => (isWritten = true));
      const abort = new AbortController();
      const cancelled = codeOf(kv.get('k', { signal: abort.signal }));
      const readAtOne = kv.get('k', { timeoutMs: 20, consistency: 'ONE' });
      await expect(kv.get('k', { timeoutMs: 20 })).rejects.toThrow(/an earlier write to the key/);
      abort.abort();
      expect([await cancelled, await readAtOne, isWritten]).toEqual([
        'CANCELLED none',
        undefined,
        false,
      ]);
    }));

  test('that has passed a write without a quorum leaves no entry in the call list of its key', () => {
    const order = new KeyOrder();
    const key = Buffer.from('k');
    const write = {
      key,
      keyHash: 1,
      isWaitingForReplicas: true,
    } as Partial<OrderedWrite> as OrderedWrite;
    order.addWrite(write);
    let notifiedCount = 0;
    // A hundred reads each join the list behind the write, and then stop waiting for it.
    for (let n = 0; n < 100; n++) {
      const entry = order.follow(key, /* keyHash */ 1, {
        onWritesEnded: () => void notifiedCount++,
      });
      entry?.list.passWritesWaitingForReplicas(entry, /* force */ false);
    }
    // The entry after the write is that of the last read, so the 99 before it are gone.
    expect([notifiedCount, write.orderEntry?.next?.position]).toEqual([100, 100]);
  });

  test('releases its permit, so that the writes that it waits for can be sent', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [SLOW];
      void kv.put('k', '1', LINEARIZABLE);
      void kv.put('k', '2');
      // More gets than the request window holds.
      const values = await Promise.all(upTo(2_100).map(() => kv.get('k')));
      expect(new Set(values)).toEqual(new Set(['2']));
    }));
});

test('a session whose eviction has failed accepts no new key until an eviction succeeds', () =>
  withFakeCluster(async (kv, cluster) => {
    const session = kv.with({ timeoutMs: 100 }).session();
    await Promise.all(upTo(SESSION_KEYS).map((n) => session.put(`${n}`, '')));
    for (const node of cluster.nodes) node.behavior = NO_QUORUM;
    await codeOf(session.put('a', '', { timeoutMs: 300 }));
    const sent = cluster.sent.length;
    expect(await codeOf(session.put('b', ''))).toBe('NO_QUORUM none');
    expect(cluster.sent.slice(sent).filter(({ kind }) => kind === 'put')).toEqual([]);
    for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
    expect(await codeOf(session.put('b', ''))).toBe('ok');
  }));

describe('writes of one key', () => {
  test('below LINEARIZABLE are all in flight at once, because their versions order them', () =>
    withFakeCluster(async (kv, cluster) => {
      await Promise.all(upTo(500).map((n) => kv.put('k', `${n}`)));
      expect([cluster.maxInFlight, await kv.get('k')]).toEqual([500, '499']);
    }));

  test('at LINEARIZABLE are coalesced into two requests, yet each gets its own version and is seen by the next read', () =>
    withFakeCluster(async (base, cluster) => {
      const kv = base.with(LINEARIZABLE);
      cluster.script = [SLOW];
      const calls = upTo(100).map((n) => Promise.all([kv.put('k', `${n}`), kv.getEntry('k')]));
      const results = await Promise.all(calls);
      const versions = results.map(([{ version }]) => version);
      expect(
        versions.slice(1).every((one, n) => compareVersions(one, versions[n] ?? one) > 0),
      ).toBe(true);
      expect(results.map(([, entry]) => [entry?.value, entry?.version])).toEqual(
        versions.map((version, n) => [`${n}`, version]),
      );
      expect(cluster.sent.filter(({ kind }) => kind === 'put')).toHaveLength(2);
      const requestId = results[50]?.[0].requestId ?? '';
      expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
      expect(await kv.get('k')).toBe('99');
    }));

  test('at LINEARIZABLE succeed even if the later write that superseded them fails', () =>
    withFakeCluster(async (base, cluster) => {
      const kv = base.with(LINEARIZABLE);
      cluster.script = [SLOW, HANG];
      const calls = [kv.put('k', '1'), kv.put('k', '2'), kv.put('k', '3', { timeoutMs: 50 })];
      expect(await Promise.all(calls.map(codeOf))).toEqual(['ok', 'ok', 'TIMED_OUT unknown']);
      expect(await kv.get('k')).toBe('3');
      cluster.script = [SLOW, { kind: 'refuse', code: 'INVALID_ARGUMENT', outcome: 'none' }];
      const later = ['4', '5', '6'].map((value) => codeOf(kv.put('k', value)));
      expect(await Promise.all(later)).toEqual(['ok', 'ok', 'INVALID_ARGUMENT none']);
      expect(await kv.get('k')).toBe('5');
    }));

  test.each([
    { stores: true, result: 'applied', value: undefined },
    { stores: false, result: 'never', value: '2' },
  ])(
    'at LINEARIZABLE leave a value that agrees with the outcome $result of a later delete',
    ({ stores, result, value }) =>
      withFakeCluster(async (base, cluster) => {
        const kv = base.with(LINEARIZABLE);
        cluster.script = [SLOW, { kind: 'hang', stores }, NO_QUORUM];
        const earlier = [kv.put('k', '1'), kv.put('k', '2')].map(codeOf);
        const error = await kv.delete('k', { timeoutMs: 50 }).catch((failure: KvError) => failure);
        expect(await kv.outcome(error.requestId ?? '')).toMatchObject({ result });
        expect([await Promise.all(earlier), await kv.get('k')]).toEqual([['ok', 'ok'], value]);
      }),
  );

  test('at LINEARIZABLE are not sent after their common signal is aborted', () =>
    withFakeCluster(async (base, cluster) => {
      const kv = base.with(LINEARIZABLE);
      const abort = new AbortController();
      cluster.script = [SLOW, HANG];
      const calls = upTo(5).map((n) => codeOf(kv.put('k', `${n}`, { signal: abort.signal })));
      await calls[0];
      abort.abort();
      const leftOut = upTo(3).map(() => 'CANCELLED none');
      expect(await Promise.all(calls)).toEqual(['ok', ...leftOut, 'CANCELLED unknown']);
      expect(cluster.sent).toHaveLength(2);
    }));

  test('have no effect if they time out while they wait', () =>
    withFakeCluster(async (kv, cluster) => {
      cluster.script = [{ kind: 'serve', delayMs: 60 }];
      const calls = [kv.put('k', '1', LINEARIZABLE), kv.put('k', '2', { timeoutMs: 20 })];
      expect(await Promise.all(calls.map(codeOf))).toEqual(['ok', 'TIMED_OUT none']);
      expect(await kv.get('k')).toBe('1');
    }));

  const WRITES = {
    plain: (kv, value) => kv.put('k', value),
    linear: (kv, value) => kv.put('k', value, LINEARIZABLE),
    cas: (kv, value, before) => kv.cas('k', { expect: { value: before } }, value),
    atomic: (kv, value, before) => kv.atomic('k', (held) => (held === before ? value : held)),
  } satisfies Record<string, (kv: Kv<string>, value: string, before: string) => Promise<unknown>>;

  test.each([
    ['plain', 'plain'],
    ['plain', 'linear'],
    ['plain', 'cas'],
    ['plain', 'atomic'],
    ['linear', 'plain'],
    ['linear', 'linear'],
    ['linear', 'cas'],
    ['linear', 'atomic'],
    ['cas', 'plain'],
    ['cas', 'linear'],
  ] as const)(
    'keep their order if a %s write must be retried, and a %s write follows it',
    (first, second) =>
      withFakeCluster(async (kv, cluster) => {
        await kv.put('k', '0');
        for (const [round, rejection] of [NO_QUORUM, DRIFT].entries()) {
          const [before, between, after] = upTo(3).map((n) => `${2 * round + n}`) as [
            string,
            string,
            string,
          ];
          cluster.script = [rejection];
          await Promise.all([
            WRITES[first](kv, between, before),
            WRITES[second](kv, after, between),
          ]);
          expect(await kv.get('k', LINEARIZABLE)).toBe(after);
        }
      }),
  );

  test('keep their order if all their versions are rejected', () =>
    withFakeCluster(async (kv, cluster) => {
      for (const round of upTo(5)) {
        cluster.script = upTo(4).map(() => DRIFT);
        const written = await Promise.all(upTo(4).map((n) => kv.put('k', `${round} ${n}`)));
        const versions = written.map(({ version }) => version);
        expect(versions.toSorted(compareVersions)).toEqual(versions);
      }
    }));

  test('come before an addition that is called after them', () =>
    withFakeCluster(async (kv, cluster) => {
      await kv.counter('k').add(5);
      cluster.script = [NO_QUORUM];
      void kv.delete('k', LINEARIZABLE);
      expect(await kv.counter('k').add(1)).toBe(1);
    }));
});

/** 700 items, of which a batch starts only the first 512 at once. */
const entries = (value: string) => upTo(700).map((n) => [`k${n}`, value] as const);

describe('the items of a large batch', () => {
  test('come before later calls of their keys', () =>
    withFakeCluster(async (kv, cluster) => {
      const putting = kv.putMany(entries('batch'));
      const later = [kv.put('k699', 'later'), kv.atomic('k697', (held) => `${held}!`)];
      expect(await kv.get('k698')).toBe('batch');
      await Promise.all([putting, ...later]);
      expect(await kv.getMany(['k697', 'k699'])).toEqual(['batch!', 'later']);
      // The 700 items, the later put, and the write of `atomic`.
      expect(cluster.sent.filter(({ kind }) => kind === 'put')).toHaveLength(702);
    }));

  test('come before those of later batches', () =>
    withFakeCluster(async (kv) => {
      const keys = entries('').map(([key]) => key);
      void kv.putMany(entries('first'));
      void kv.putMany(entries('second').reverse());
      expect(new Set(await kv.getMany(keys))).toEqual(new Set(['second']));
    }));

  test('are not started by a later call once the batch is canceled', () =>
    withFakeCluster(async (kv) => {
      const abort = new AbortController();
      const putting = codeOf(kv.putMany(entries('batch'), { signal: abort.signal }));
      void kv.get('other');
      abort.abort();
      expect([await putting, await kv.get('k699')]).toEqual(['CANCELLED unknown', undefined]);
    }));
});

/** Returns the host and zone of the replica to which reads of the key go first. */
function firstReplica({ world }: SimCluster, kv: Kv<string>, key: string) {
  const host = world.shape.members.findIndex(({ id }) => id === kv.preferenceOf(key)[0]);
  return { host, zone: world.shape.members[host]?.zone as string };
}

describe('with real replicas', () => {
  const LEVELS: readonly Consistency[] = ['ONE', 'LOCAL_ONE', 'QUORUM', 'ALL', 'LINEARIZABLE'];

  test('a read at any level sees a write at any level, awaited or not, while one replica gets writes late', () =>
    withSimCluster(3, {}, async (sim) => {
      const base = await sim.connect();
      const { host, zone } = firstReplica(sim, base, 'k');
      const others = upTo(3).filter((one) => one !== host);
      const kv = base.with({ zone: sim.world.shape.members[others[0] ?? 0]?.zone });
      for (const from of others) sim.world.network.delay(from, host, /* ms */ 15);
      for (const write of LEVELS)
        for (const read of LEVELS)
          for (const isAwaited of [false, true]) {
            const value = `${write} ${read} ${isAwaited}`;
            const putting = kv.put('k', value, { consistency: write });
            if (isAwaited) await putting;
            expect(await kv.get('k', { consistency: read, zone })).toBe(value);
          }
    }));

  test.each(['pause', 'crash'] as const)(
    'a read at ONE does not wait for writes that have no majority after a %s of two replicas',
    (fault) =>
      withSimCluster(3, {}, async (sim) => {
        const kv = await sim.connect();
        await kv.put('k', 'old', { consistency: 'ALL' });
        const { host } = firstReplica(sim, kv, 'k');
        for (const node of sim.world.nodes.filter((_, at) => at !== host))
          if (fault === 'pause') node.pause();
          else node.crash(/* powerLoss */ false);
        const writes = [kv.put('k', 'new'), kv.put('k', 'new', LINEARIZABLE)].map(codeOf);
        const startMs = sim.world.kernel.nowMs;
        expect(['old', 'new']).toContain(await kv.get('k', { consistency: 'ONE' }));
        expect(sim.world.kernel.nowMs - startMs).toBeLessThan(fault === 'pause' ? 600 : 100);
        expect(await Promise.all(writes)).not.toContain('ok');
      }),
  );
});

/** Two keys with the same hash, found by search. */
function findCollidingKeys(): [string, string] {
  const seen = new Map<number, string>();
  for (let n = 0; ; n++) {
    const key = `key/${n}`;
    const hash = hash32(Buffer.from(key));
    const other = seen.get(hash);
    if (other !== undefined) return [other, key];
    seen.set(hash, key);
  }
}

/** Sets up a connection as the HTTP gateway does, whose calls come from independent clients. */
function asGateway(base: Kv<string>) {
  const { connection } = viewOf(base);
  const kv = viewOf(base).withPlan({ isIndependent: true }).toKv();
  return { kv, connection, writePhases: new WritePhases(connection.timers) };
}

// `WritePhases` keeps a key's plain and LINEARIZABLE writes from running at the same time. A phase
// is a group of writes of one kind. The level undefined is the default, QUORUM.
describe('in a gateway', () => {
  const key = Buffer.from('k');

  test('reads do not wait for a LINEARIZABLE put', () =>
    withFakeCluster(async (base, cluster) => {
      const { kv } = asGateway(base);
      cluster.script = [{ kind: 'serve', delayMs: 90 }];
      const putting = codeOf(kv.put('k', 'v', LINEARIZABLE));
      const reading = Promise.all([kv.get('k'), kv.snapshot(['k'])]);
      expect(await Promise.race([putting, reading])).not.toBe('ok');
    }));

  test('plain and LINEARIZABLE writes of a key alternate, and writes of one kind run together', () =>
    withFakeCluster(async (base) => {
      const { kv, connection, writePhases } = asGateway(base);
      const startMs = connection.nowMs();
      const levels = ['ONE', 'ALL', 'LINEARIZABLE', undefined, 'LINEARIZABLE', 'ONE'] as const;
      // Each write takes 100 ms, and returns the number of the phase in which it ran.
      const write = () =>
        connection.pause(100).then(() => Math.round((connection.nowMs() - startMs) / 100));
      expect(
        await Promise.all(levels.map((level) => writePhases.run(kv, key, level, write))),
      ).toEqual([1, 1, 2, 3, 2, 3]);
    }));

  test.each([
    ['ALL', 'LINEARIZABLE', (kv: Kv<string>) => kv.put(key, 'v', { consistency: 'ALL' })],
    ['LINEARIZABLE', 'ONE', (kv: Kv<string>) => kv.cas(key, { expect: 'absent' }, 'v')],
    ['LINEARIZABLE', 'QUORUM', (kv: Kv<string>) => kv.counter(key).add()],
  ] as const)(
    'a write at %s that has no quorum does not hold up a write at %s',
    (blocked, next, write) =>
      withFakeCluster(async (base, cluster) => {
        const { kv, connection, writePhases } = asGateway(base);
        cluster.script = upTo(100).map(() => NO_QUORUM);
        const startMs = connection.nowMs();
        const failing = codeOf(writePhases.run<string, unknown>(kv, key, blocked, write));
        expect(
          await writePhases.run(kv, key, next, async () => connection.nowMs() - startMs),
        ).toBeLessThan(50);
        expect(await failing).toBe('NO_QUORUM none');
      }),
  );

  test('each slow phase holds up a later write for at most a second', () =>
    withFakeCluster(async (base) => {
      const { kv, connection, writePhases } = asGateway(base);
      const startMs = connection.nowMs();
      for (const level of ['ONE', 'LINEARIZABLE'] as const)
        void writePhases.run(kv, key, level, () => connection.pause(10_000));
      const waitedMs = await writePhases.run(
        kv,
        key,
        'ONE',
        async () => connection.nowMs() - startMs,
      );
      // Two slow phases, of LONG_SILENCE_MS (one second) each.
      expect(waitedMs / LONG_SILENCE_MS).toBeCloseTo(2, 1);
    }));
});
