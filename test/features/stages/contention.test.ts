// Staged commits under contention: checks that fail, and reads and writes that meet a commit.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` yields `applied`, `lost` (a check failed) or `never` (aborted).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `sim.store` writes a record directly to the given replicas.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test } from 'vitest';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import type { KvError } from '../../../src/core/errors.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { around } from '../transactions/interference.js';
import { ALL } from './safeguards.js';
import {
  commit,
  commitUnreleased,
  execute,
  holdBack,
  onNodes,
  read,
  transactionOf,
} from './scenes.js';

/** A read that waited for the frozen replica would take until its timeout. */
const FAR_BELOW_TIMEOUT_MS = 200;
/** Long enough for the other nodes to notice that a node has crashed. */
const NOTICE_CRASH_MS = 100;

/** Counts the intents that any node places from now on. */
function countIntents(): { placed: number } {
  const intents = { placed: 0 };
  around(IntentCommits, 'placeIntent', (place, given) => {
    intents.placed++;
    return place(...given);
  });
  return intents;
}

describe('a check that fails on the replica of its coordinator', () => {
  test('locks no key, and aborts the transaction even for a retry whose check would pass', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      const [intents, stages] = [countIntents(), holdBack(sim, 'stage')];
      const transaction = transactionOf(sim, { b: 'new' }, { a: 'expected' });
      expect(await commit(sim, 'n1', transaction)).toBe('lost');
      expect([intents.placed, stages.calls.length]).toEqual([0, 0]);
      await sim.store(ALL, 'a', 'expected');
      // `fresh: false` marks a request as a retry.
      expect(await commit(sim, 'n2', transaction, { fresh: false })).toBe('never');
      expect(await read(sim, 'n3', ['b'])).toEqual([undefined]);
    }));

  test('does not abort the transaction if that replica is merely out of date', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      await sim.store(['n2', 'n3'], 'a', 'expected');
      const transaction = transactionOf(sim, { b: 'new' }, { a: 'expected' });
      expect(await commit(sim, 'n1', transaction)).toBe('applied');
    }));

  test('is not reported if a retry has already committed the transaction', () =>
    onNodes('abc', async (sim) => {
      const transaction = transactionOf(sim, { a: 'new' }, { a: undefined });
      expect(await commit(sim, 'n2', transaction, { fresh: false })).toBe('applied');
      // Let n1 store the new value. The first attempt then arrives, and finds that `a` exists.
      await sim.sleep(20);
      expect(await commit(sim, 'n1', transaction)).toBe('applied');
    }));

  test('is reported only if no check before it in the transaction fails too', () =>
    onNodes('abc', async (sim) => {
      const kv = await sim.connect();
      await sim.store(ALL, 'b', 'other');
      const checks = kv.transaction().check('a', { value: '1' }).check('b', { value: '1' });
      // Both checks fail: `a` is absent, and `b` has another value. The result names the first.
      expect(await checks.put('a', '2').commit()).toMatchObject({ keyText: 'a' });
    }));

  test('is reported although wrong clocks have left the horizons an hour ahead', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      const ahead = encodeVersion({ ...ZERO_VERSION, wallMs: sim.wallMs + 3_600_000 });
      // A horizon is agreed on in three steps. Set all three, for every partition and node.
      const horizon = { promised: ahead, sealed: ahead, committed: ahead };
      await Promise.all(
        ALL.flatMap((id) =>
          Array.from({ length: PARTITIONS }, (_, partition) =>
            sim.node(id).replica.horizons.adopt(partition, horizon),
          ),
        ),
      );
      const transaction = transactionOf(sim, { b: 'new' }, { a: 'expected' });
      expect(await commit(sim, 'n1', transaction)).toBe('lost');
    }));
});

describe('a LINEARIZABLE get of a key that its node is committing', () => {
  const LINEARIZABLE = { level: 'LINEARIZABLE' } as const;

  test('returns the new value', () =>
    onNodes('abc', async (sim) => {
      void commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
      expect(await read(sim, 'n1', ['a'], LINEARIZABLE)).toEqual(['new']);
    }));

  test('returns the old value after a short wait if the commit does not finish', () =>
    onNodes('abc', async (sim) => {
      holdBack(sim, 'stage');
      const startMs = sim.wallMs;
      void commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
      expect(await read(sim, 'n1', ['a'], LINEARIZABLE)).toEqual([undefined]);
      // The get waits for the commit for `MIN_SILENCE_MS` (20 ms) at most.
      expect(sim.wallMs - startMs).toBeLessThan(30);
    }));

  test('fails like any other get if no majority is left, and reports how many replicas it needed', () =>
    onNodes('abc', async (sim) => {
      for (const id of ['n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
      await sim.sleep(NOTICE_CRASH_MS);
      void commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
      expect(
        await execute(sim, 'n1', 'get', Buffer.from('a'), NO_BYTES, LINEARIZABLE),
      ).toMatchObject({ code: 'NO_QUORUM', receipt: { needed: 2 } });
    }));
});

describe('a read does not wait for a frozen replica', () => {
  test('if its minimum version is staged on the others', () =>
    onNodes('abc', async (sim) => {
      const transaction = transactionOf(sim, { a: 'new' });
      const resume = await commitUnreleased(sim, transaction);
      sim.machine('n3').pause();
      const minVersion = encodeVersion(transaction.id);
      const reading = read(sim, 'n2', ['a'], { level: 'ONE', minVersion });
      // The read starts to wait while the stages are undecided. n3 stays frozen throughout.
      await sim.sleep(200);
      resume();
      expect(await reading).toEqual(['new']);
    }));

  test('even while the records of a commit are in transit to the other replica', () =>
    onNodes('abc', async (sim) => {
      await sim.store(['n2'], 'a', 'makes n2 refuse its vote');
      // n1 and n3 commit, and n1 then sends the record to n2 in an accept, which is lost here.
      const accepts = holdBack(sim, 'accept', 'n2');
      expect(await commit(sim, 'n1', transactionOf(sim, { a: 'new' }))).toBe('applied');
      // Wait for the record of `a`. The other accepts carry the decision, whose key is longer.
      await sim.until(() => accepts.calls.some(({ call }) => call.key.length === 1));
      accepts.stop();
      sim.machine('n3').pause();
      const startMs = sim.wallMs;
      expect(await read(sim, 'n1', ['a'])).toEqual(['new']);
      expect(sim.wallMs - startMs).toBeLessThan(FAR_BELOW_TIMEOUT_MS);
    }));
});

test('a commit that loses its majority advises a lookup by request id, which reports the true outcome', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ zone: 'a' });
    for (const id of ['n2', 'n3']) sim.machine(id).pause();
    const committing = kv.transaction().put('a', 'new').commit();
    const { advice, requestId = '' } = (await committing.catch(
      (error: unknown) => error,
    )) as KvError;
    expect(advice).toContain('look it up by its request id before you retry');
    for (const id of ['n2', 'n3']) sim.machine(id).resume();
    const { result } = await kv.outcome(requestId);
    // Either outcome is allowed, but the key's value must agree with it.
    expect([
      ['applied', 'new'],
      ['never', undefined],
    ]).toContainEqual([result, await kv.get('a')]);
  }));

test('a write at ONE that fails because of a stage is not advised to lower its level', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ zone: 'a' });
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }));
    // n1 restarts alone with its stage, which it cannot decide without a majority.
    for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(/* powerLoss */ true);
    sim.machine('n1').start();
    resume();
    // A node that starts alone waits 30 s (`RESTART_WAIT_MS`) for the others before it serves.
    await sim.sleep(31_000);
    await expect(kv.put('a', '', { consistency: 'ONE' })).rejects.toMatchObject({
      code: 'NO_QUORUM',
      advice: expect.not.stringContaining('lower') as string,
    });
  }));
