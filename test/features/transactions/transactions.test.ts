// Transactions as a user of the SDK sees them, on simulated nodes and in virtual time. Some tests
// pause a commit at a gate (interference.ts), to stand for a coordinator that is slow or dead.
//
// `pauseWhenHalfApplied` pauses a commit when only its first key has the new value.
// `around(Class, 'method', f)` replaces a method until the test ends, and passes `f` the original
// method, the arguments and the instance. `openRecordsOf` lists the stages, intents and decisions
// that remain on the disks. `sim.until` waits for a condition, and returns how many ms that took.
//
// `kv.outcome` says what became of a request: `applied`, `lost` (its check failed), `never` (it has
// not taken effect and never will) or `forgotten` (its decision is no longer stored). An error's
// `outcome` is `none` if the request had no effect, and `unknown` if it may have had one.

import { describe, expect, test } from 'vitest';
import { jsonCodec } from '../../../src/client/api/codecs/codec.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Transaction } from '../../../src/client/api/types/transactions.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { ReadOperation } from '../../../src/coordinator/reads/read-operation.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import type { KvError } from '../../../src/core/errors.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import {
  around,
  pauseBeforeDecision,
  pauseWhenHalfApplied,
  withoutHedging,
  withoutNextOutcomeQuery,
  withoutSettling,
  type Gate,
} from './interference.js';
import { openRecordsOf } from './transfers.js';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';

/** Returns a test body that runs `play` on a new cluster, whose tombstone GC takes about 2 s. */
function onCluster(
  play: (kv: Kv<string>, sim: SimCluster) => Promise<void>,
  nodes = 3,
): () => Promise<void> {
  const tempo = { horizonLagMs: 1_500, horizonEveryMs: 500 };
  return () => withSimCluster(nodes, tempo, async (sim) => play(await sim.connect(), sim));
}

/**
 * Commits `a` and `b`, but the coordinator stays paused at the gate. Returns the client's timeout
 * error.
 */
async function abandonCommit(kv: Kv<string>, gate: Gate): Promise<KvError> {
  // After the timeout, the SDK would ask for the outcome, and that would settle the transaction.
  withoutNextOutcomeQuery();
  const error = await kv
    .transaction()
    .put('a', 'new')
    .put('b', 'new')
    .commit({ timeoutMs: 50 })
    .catch((thrown: unknown) => thrown);
  expect(gate.isReached).toBe(true);
  return error as KvError;
}

/** Collects the key of each prepare from now on. */
function recordPreparedKeys(): string[] {
  const prepared: string[] = [];
  around(Round, 'prepare', (prepare, given, { key }) => {
    prepared.push(Buffer.from(key).toString());
    prepare(...given);
  });
  return prepared;
}

describe('a transaction', () => {
  test(
    'over large values is not aborted for being slow',
    onCluster(async (kv, sim) => {
      const keys = ['a', 'b', 'c', 'd', 'e', 'f'];
      await kv.putMany(keys.map((key) => [key, 'x'.repeat(2 ** 20)]));
      // Placing each intent takes 3 s.
      around(
        IntentCommits,
        'placeIntent',
        async (place, given) => (await Promise.all([place(...given), sim.sleep(3_000)]))[0],
      );
      const transaction = keys.reduce((all, key) => all.delete(key), kv.transaction());
      expect(await transaction.commit()).toMatchObject({ committed: true });
    }, /* nodes */ 1),
  );

  test(
    'that fails names the timeout of the whole call, or says that it needs a majority',
    onCluster(async (kv, sim) => {
      pauseBeforeDecision();
      await expect(kv.atomic(['a', 'b'], () => ['1', '2'], { timeoutMs: 100 })).rejects.toThrow(
        'within 100 ms',
      );
      for (const id of ['n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
      await sim.sleep(1_000);
      await expect(kv.transaction().put('c', '').commit()).rejects.toMatchObject({
        code: 'NO_QUORUM',
        advice: expect.stringContaining('needs a majority') as string,
      });
    }),
  );

  test(
    'waits for a new cluster to finalize',
    onCluster(async (kv, sim) => {
      const { features } = sim.node('n1').replica;
      // `final` lists the features that are finalized. At first, the node reports none.
      const report = { ...features.report, final: [] as string[] };
      Object.defineProperty(features, 'report', { value: report });
      const committing = kv.transaction().put('a', '1').commit();
      await sim.sleep(100);
      report.final.push('transactions');
      expect(await committing).toMatchObject({ committed: true });
    }, /* nodes */ 1),
  );

  test.each([1, 3, 5])('changes all its keys under one version, on %i nodes', (nodes) =>
    onCluster(async (kv, sim) => {
      await kv.putMany([
        ['stock', '5'],
        ['cart', 'full'],
      ]);
      const [stock, order] = await kv.snapshot(['stock', 'order']);
      const result = await kv
        .transaction()
        .check('stock', stock)
        .check('order', order)
        .put('order', 'placed', { ttlMs: 500 })
        .put('stock', '3')
        .delete('cart')
        .commit();
      expect(await contentsOf(kv)).toEqual({ order: 'placed', stock: '3' });
      const { version } = (await kv.getEntry('order')) ?? {};
      expect([result, await kv.getEntry('stock')]).toMatchObject([
        { committed: true, version },
        { version },
      ]);
      expect(await kv.outcome(result.requestId)).toEqual({ result: 'applied', version });
      // By then `order` has expired, and tombstone GC has dropped the decision.
      await sim.sleep(4_000);
      expect(await contentsOf(kv)).toEqual({ stock: '3' });
      expect(await kv.outcome(result.requestId)).toEqual({ result: 'forgotten' });
    }, nodes)(),
  );

  test(
    'whose check fails changes nothing, and says what it found',
    onCluster(async (all, sim) => {
      const kv = all.namespace('shop/');
      await kv.put('stock', '0');
      const result = await kv
        .transaction()
        .check('stock', { value: '5' })
        .put('order', 'placed')
        .commit();
      expect(result).toMatchObject({ committed: false, keyText: 'stock', found: { value: '0' } });
      expect(await kv.outcome(result.requestId)).toMatchObject({ result: 'lost' });
      expect(await contentsOf(kv)).toEqual({ stock: '0' });
      expect(openRecordsOf(sim.world)).toEqual([]);
    }),
  );

  test.each([0, 500])(
    'runs one Paxos prepare for each key and none for its decision, even if it pauses for %i ms',
    (ms) =>
      onCluster(async (kv, sim) => {
        // A hedged attempt would prepare the keys again.
        withoutHedging();
        const [prepared, gate] = [recordPreparedKeys(), pauseBeforeDecision()];
        const committing = kv
          .transaction()
          .put('a', '1')
          .put('b', '1')
          .check('c', 'absent')
          .commit();
        await sim.until(() => gate.isReached);
        await sim.sleep(ms);
        gate.open();
        await committing;
        await sim.until(() => openRecordsOf(sim.world).length === 0);
        expect(prepared).toEqual(['a', 'b', 'c']);
      })(),
  );

  test(
    'has its decision deleted later in a batch, which a stopping node waits for',
    onCluster(async (kv, sim) => {
      const deletedAtMs: number[] = [];
      around(
        IntentCommits,
        'deleteDecision',
        (remove, given) => (deletedAtMs.push(sim.wallMs), remove(...given)),
      );
      for (const key of ['a', 'b']) await kv.transaction().put(key, '').commit();
      expect(deletedAtMs).toEqual([]);
      await sim.node('n1').coordinator.drain(1_000);
      // Both decisions were deleted at the same time.
      expect(deletedAtMs).toEqual([deletedAtMs[0], deletedAtMs[0]]);
      expect(openRecordsOf(sim.world)).toEqual([]);
    }, /* nodes */ 1),
  );

  test(
    'is not preempted by a write that waits for it on the same node',
    onCluster(async (kv, sim) => {
      const [prepared, gate] = [recordPreparedKeys(), pauseBeforeDecision()];
      const committing = kv.transaction().put('a', 'first').commit();
      await sim.until(() => gate.isReached);
      const putting = (await sim.connect()).put('a', 'second', { consistency: 'LINEARIZABLE' });
      await sim.sleep(20);
      expect(prepared).toEqual(['a']);
      gate.open();
      expect(await committing).toMatchObject({ committed: true });
      await putting;
      expect(await contentsOf(kv)).toEqual({ a: 'second' });
    }, /* nodes */ 1),
  );

  test(
    'that is too large or malformed is refused with an error that says why',
    onCluster(async (kv) => {
      const large = 'x'.repeat(600_000);
      const withPuts = (count: number) =>
        Array.from({ length: count }).reduce<Transaction<string>>(
          (all, _, i) => all.put(`${i}`, ''),
          kv.transaction(),
        );
      await expect(withPuts(0).commit()).rejects.toThrow('must be 1 to 32');
      await expect(withPuts(33).commit()).rejects.toThrow('33 keys');
      await expect(withPuts(0).put('a', large).put('b', large).commit()).rejects.toThrow(
        'the limit is 1048576',
      );
      expect(() => withPuts(0).put('a', '', { ttlMs: 0 })).toThrow('ttlMs');
      expect(() => withPuts(0).check(undefined as never)).toThrow('check(key, entry)');
      await expect(kv.atomic(['a', 'b'], () => ['1'])).rejects.toThrow('an array of 2 values');
      await expect(kv.snapshot(['a', 'a'])).rejects.toThrow('different');
      expect(await contentsOf(kv)).toEqual({});
      expect(await withPuts(32).commit()).toMatchObject({ committed: true });
    }, /* nodes */ 1),
  );

  test(
    'is refused until the upgrade is finalized',
    onCluster(async (kv, sim) => {
      const { features } = sim.node('n1').replica;
      // Imitate an upgraded cluster, not a new one, in which no feature is finalized yet.
      Object.defineProperty(features, 'isNew', { value: false });
      Object.defineProperty(features, 'report', { value: { ...features.report, final: [] } });
      await expect(kv.transaction().put('a', '1').commit()).rejects.toMatchObject({
        code: 'NOT_SUPPORTED',
        outcome: 'none',
        message: expect.stringContaining('kvctl cluster finalize') as string,
      });
    }, /* nodes */ 1),
  );

  test(
    'commits although wrong clocks have left the horizons an hour ahead',
    onCluster(async (kv, sim) => {
      // An encoded version, whose first 6 bytes are its time in ms: one hour from now.
      const ahead = Buffer.alloc(16);
      ahead.writeUIntBE(sim.wallMs + 3_600_000, 0, 6);
      const { horizons } = sim.node('n1').replica;
      await Promise.all(
        Array.from({ length: PARTITIONS }, (_, at) =>
          horizons.adopt(at, { promised: ahead, sealed: ahead, committed: ahead }),
        ),
      );
      await kv.transaction().put('a', '1').put('b', '1').commit();
      await kv.put('b', '2');
      expect(await contentsOf(kv)).toEqual({ a: '1', b: '2' });
    }, /* nodes */ 1),
  );
});

describe('if a coordinator dies before the decision', () => {
  test(
    'reads get the old values at once, and a write waits less than 300 ms',
    onCluster(async (kv, sim) => {
      await kv.put('a', 'old');
      const { outcome, requestId = '' } = await abandonCommit(kv, pauseBeforeDecision());
      const beganMs = sim.wallMs;
      expect(await kv.snapshot(['a', 'b'])).toMatchObject([{ value: 'old' }, undefined]);
      expect([await kv.get('a'), await contentsOf(kv), await kv.count('')]).toEqual([
        'old',
        { a: 'old' },
        1,
      ]);
      expect(sim.wallMs - beganMs).toBeLessThan(50);
      await kv.put('b', 'other');
      expect(sim.wallMs - beganMs).toBeLessThan(300);
      expect([outcome, await kv.outcome(requestId)]).toEqual(['unknown', { result: 'never' }]);
    }),
  );

  test(
    'a watch shows nothing of the transaction',
    onCluster(async (kv, sim) => {
      await kv.put('a', 'old');
      const seen: string[] = [];
      const watching = (async () => {
        for await (const change of kv.watch()) {
          if ('key' in change) seen.push(`${change.type} ${change.keyText}`);
          if (seen.includes('put last')) return;
        }
      })();
      await sim.until(() => seen.length > 0);
      await abandonCommit(kv, pauseBeforeDecision());
      await sim.until(() => openRecordsOf(sim.world).length === 0);
      await kv.transaction().put('last', '').commit();
      await watching;
      expect(seen).toEqual(['put a', 'put last']);
    }),
  );

  test(
    'the transaction aborts if a value that it has checked expires',
    onCluster(async (kv, sim) => {
      const { version } = await kv.put('a', 'old', { ttlMs: 100 });
      const gate = pauseBeforeDecision();
      const committing = kv.transaction().check('a', version).put('b', 'new').commit();
      await sim.sleep(150);
      expect(await kv.snapshot(['a', 'b'])).toEqual([undefined, undefined]);
      gate.open();
      expect(await committing).toMatchObject({ committed: false, found: undefined });
    }),
  );
});

describe('if a coordinator dies after the decision', () => {
  test.each(['keep running', 'lose power', 'are restarted'])(
    'the replicas finish the commit if all nodes %s',
    (fate) =>
      onCluster(async (kv, sim) => {
        const { nodes } = sim.world;
        await abandonCommit(kv, pauseWhenHalfApplied());
        for (const node of nodes) {
          if (fate === 'lose power') node.crash(/* powerLoss */ true);
          if (fate === 'are restarted') node.stop(/* graceMs */ 100);
          node.start();
        }
        expect(await sim.until(() => openRecordsOf(sim.world).length === 0)).toBeLessThan(3_000);
        expect(await contentsOf(kv)).toEqual({ a: 'new', b: 'new' });
      })(),
  );

  test(
    'tombstone GC does not drop the intent on a key that was absent',
    onCluster(async (kv, sim) => {
      // Replicas must not settle the transaction before tombstone GC has had its chance.
      withoutSettling();
      const { requestId = '' } = await abandonCommit(kv, pauseWhenHalfApplied());
      await sim.sleep(5_000);
      expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
      expect(await contentsOf(kv)).toEqual({ a: 'new', b: 'new' });
    }),
  );
});

describe('atomic over several keys', () => {
  test(
    'keeps the sum while 16 clients transfer between 4 keys, and starves none',
    onCluster(async (kv, sim) => {
      const keys = ['a', 'b', 'c', 'd'];
      const clients = await Promise.all(Array.from({ length: 16 }, () => sim.connect()));
      const transfers = clients.map(async (client, at) => {
        for (let i = 1; i <= 3; i++) {
          const pair = [at, at + i].map((place) => keys[place % 4] as string);
          await client.atomic(pair, ([from = '0', to = '0']) => [
            `${Number(from) - at}`,
            `${Number(to) + at}`,
          ]);
          expect(
            (await client.snapshot(keys)).reduce(
              (sum, entry) => sum + Number(entry?.value ?? 0),
              0,
            ),
          ).toBe(0);
        }
      });
      await Promise.all(transfers);
      // Client i moves i from the key i % 4 to each of the other three keys.
      expect(await contentsOf(kv)).toEqual({ a: '24', b: '8', c: '-8', d: '-24' });
    }),
  );

  test(
    'writes an object that was changed in place, and only checks one that was not',
    onCluster(async (text) => {
      const kv = text.withCodec(jsonCodec);
      const { expiresAtMs } = await kv.put('a', [], { ttlMs: 9_000 });
      const { version } = await kv.put('b', []);
      await kv.atomic(['a', 'b'], (lists) => ((lists[0] as number[]).push(1), lists), {
        keepTtl: true,
      });
      expect(await kv.snapshot(['a', 'b'])).toMatchObject([
        { value: [1], expiresAtMs },
        { version },
      ]);
      expect(await kv.atomic(['a', 'b'], (same) => same)).toMatchObject({ changed: false });
    }, /* nodes */ 1),
  );
});

test(
  'kv.snapshot finishes although a key changes between any two of its reads',
  onCluster(async (kv) => {
    let readings = 0;
    around(ReadOperation, 'start', (start, _, { key }) => {
      if (Buffer.from(key).toString() === 'hot') void kv.put('hot', `${++readings}`).then(start);
      else start();
    });
    // After four reads that differ, the SDK takes the snapshot with a read-only transaction.
    expect(await kv.snapshot(['none', 'hot'])).toMatchObject([undefined, { value: '4' }]);
  }),
);

test(
  'a put takes at most a second while one transaction after another locks its key',
  onCluster(async (kv, sim) => {
    const busy = new AbortController();
    const loops = Array.from({ length: 8 }, async (_, i) => {
      while (!busy.signal.aborted) await kv.transaction().put(`k${i}`, '').put('hot', '').commit();
    });
    const tookMs: number[] = [];
    for (let i = 0; i < 10; i++) {
      await sim.sleep(20);
      const beganMs = sim.wallMs;
      await kv.put('hot', 'put', { consistency: i % 2 === 0 ? 'QUORUM' : 'LINEARIZABLE' });
      tookMs.push(sim.wallMs - beganMs);
    }
    busy.abort();
    await Promise.all(loops);
    expect(tookMs.filter((ms) => ms > 1_000)).toEqual([]);
  }),
);
