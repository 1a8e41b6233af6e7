// Failed checks, and reads that meet a commit. All times are virtual.

import { describe, expect, test } from 'vitest';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import type { KvError } from '../../../src/core/errors.js';
import { encodeVersion } from '../../../src/core/records/version.js';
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

function countIntents(): { placed: number } {
  const intents = { placed: 0 };
  around(IntentCommits, 'placeIntent', (place, given) => {
    intents.placed++;
    return place(...given);
  });
  return intents;
}

describe('a check that fails on the replica of its coordinator', () => {
  test('locks no key, and no retry commits once it would pass', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      const [intents, stages] = [countIntents(), holdBack(sim, 'stage')];
      const transaction = transactionOf(sim, { b: 'new' }, { a: 'expected' });
      expect(await commit(sim, 'n1', transaction)).toBe('lost');
      expect([intents.placed, stages.calls.length]).toEqual([0, 0]);
      await sim.store(ALL, 'a', 'expected');
      expect(await commit(sim, 'n2', transaction, { fresh: false })).toBe('never');
      expect(await read(sim, 'n3', ['b'])).toEqual([undefined]);
    }));

  test('passes if that replica is behind', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      await sim.store(['n2', 'n3'], 'a', 'expected');
      const transaction = transactionOf(sim, { b: 'new' }, { a: 'expected' });
      expect(await commit(sim, 'n1', transaction)).toBe('applied');
    }));

  test('is not reported if a retry has overtaken it and committed', () =>
    onNodes('abc', async (sim) => {
      const transaction = transactionOf(sim, { a: 'new' }, { a: undefined });
      expect(await commit(sim, 'n2', transaction, { fresh: false })).toBe('applied');
      await sim.sleep(20);
      expect(await commit(sim, 'n1', transaction)).toBe('applied');
    }));

  test('is not reported in place of an earlier one', () =>
    onNodes('abc', async (sim) => {
      const kv = await sim.connect();
      await sim.store(ALL, 'b', 'other');
      const checks = kv.transaction().check('a', { value: '1' }).check('b', { value: '1' });
      expect(await checks.put('a', '2').commit()).toMatchObject({ keyText: 'a' });
    }));

  test('is reported although wrong clocks have left the horizons an hour ahead', () =>
    onNodes('abc', async (sim) => {
      await sim.store(ALL, 'a', 'other');
      const ahead = Buffer.alloc(16);
      ahead.writeUIntBE(sim.wallMs + 3_600_000, 0, 6);
      const horizon = { promised: ahead, sealed: ahead, committed: ahead };
      await Promise.all(
        ALL.flatMap((id) =>
          Array.from({ length: 256 }, (_, at) => sim.node(id).replica.horizons.adopt(at, horizon)),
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

  test('returns the old value promptly if the commit is stuck', () =>
    onNodes('abc', async (sim) => {
      holdBack(sim, 'stage');
      const startMs = sim.wallMs;
      void commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
      expect(await read(sim, 'n1', ['a'], LINEARIZABLE)).toEqual([undefined]);
      expect(sim.wallMs - startMs).toBeLessThan(30);
    }));

  test('fails with a receipt, like any other get', () =>
    onNodes('abc', async (sim) => {
      for (const id of ['n2', 'n3']) sim.machine(id).crash(false);
      await sim.sleep(100);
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
      await sim.sleep(200);
      resume();
      expect(await reading).toEqual(['new']);
    }));

  test('if another one has not answered for the records of a commit', () =>
    onNodes('abc', async (sim) => {
      await sim.store(['n2'], 'a', 'makes n2 refuse its vote');
      const accepts = holdBack(sim, 'accept', 'n2');
      expect(await commit(sim, 'n1', transactionOf(sim, { a: 'new' }))).toBe('applied');
      await sim.until(() => accepts.calls.some(({ call }) => call.key.length === 1));
      accepts.stop();
      sim.machine('n3').pause();
      const startMs = sim.wallMs;
      expect(await read(sim, 'n1', ['a'])).toEqual(['new']);
      expect(sim.wallMs - startMs).toBeLessThan(200);
    }));
});

test('the advice for a commit that lost its majority leads to its outcome', () =>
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
    expect([
      ['applied', 'new'],
      ['never', undefined],
    ]).toContainEqual([result, await kv.get('a')]);
  }));

test('a write at ONE that waits for a stage in vain is not advised to lower its level', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ zone: 'a' });
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }));
    for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(true);
    sim.machine('n1').start();
    resume();
    await sim.sleep(31_000);
    await expect(kv.put('a', '', { consistency: 'ONE' })).rejects.toMatchObject({
      code: 'NO_QUORUM',
      advice: expect.not.stringContaining('lower') as string,
    });
  }));
