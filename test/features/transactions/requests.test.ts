// How the SDK validates and queues transactions, and how a coordinator treats a request that finds
// an intent. The tests run on simulated nodes, in virtual time.
//
// In a coordinator's `commits.counts`, `lost` counts the commits whose check failed.

import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { TransactionCoordinator } from '../../../src/coordinator/transactions/transaction-coordinator.js';
import { KvError } from '../../../src/core/errors.js';
import { INTENT_WAIT_MS } from '../../../src/core/load/tuning.js';
import { parseRequestId } from '../../../src/core/paxos/request-id.js';
import { ABORTED, decisionKey } from '../../../src/core/transactions/decision.js';
import type { Intent } from '../../../src/core/transactions/intents/intent.js';
import { encodeTransaction } from '../../../src/core/transactions/transaction.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { bytes, getOf, NO_BYTES, versionAt } from '../../unit/coordinator/fixture.js';
import { around } from './interference.js';

const onOneNode = (play: (kv: Kv<string>, sim: SimCluster) => Promise<void>) =>
  withSimCluster(1, {}, async (sim) => play(await sim.connect(), sim));
const transactionsOn = (sim: SimCluster) => sim.node('n1').coordinator.transactions;

describe('a transaction from kv.transaction()', () => {
  test('is identified by its first written key', () =>
    onOneNode(async (kv) => {
      const { requestId } = await kv
        .transaction()
        .check('a', 'absent')
        .put('b', '')
        .check('c', 'absent')
        .put('d', '')
        .commit();
      expect(parseRequestId(requestId)).toMatchObject({ key: bytes('b'), isCommit: true });
    }));

  test('rejects a bad check or an expiry that has passed before anything is sent', () =>
    onOneNode(async (kv) => {
      const expiresAtMs = Math.floor(connectionOf(kv).wallMs());
      const transaction = kv.transaction().check('a', 'absent').check('a', undefined);
      expect(() => transaction.check('a', { value: 'x' })).toThrow('already has a different check');
      expect(() => transaction.put('a', '', { expiresAtMs })).toThrow('is 0 ms in the past');
      for (const bad of [undefined, {}])
        expect(() => transaction.check(bad as never)).toThrow('takes an entry');
      await expect(kv.transaction().commit()).rejects.toThrow('0 keys');
    }));

  test("whose check becomes false while it waits in the SDK's queue fails without being sent", () =>
    onOneNode(async (kv, sim) => {
      const create = (value: string) =>
        kv.transaction().check('k', 'absent').put('k', value).commit();
      const [first, ...stale] = ['1', '2', '3', '4'].map(create);
      const valid = kv.transaction().check('k', { value: '1' }).delete('k').commit();
      expect(await Promise.all([first, valid, create('5')])).toMatchObject([
        { committed: true },
        { committed: true },
        { committed: true },
      ]);
      for (const result of await Promise.all(stale)) {
        expect(result).toMatchObject({ committed: false, keyText: 'k', found: { value: '1' } });
        expect(parseRequestId(result.requestId)?.isCommit).toBe(true);
      }
      // Only the first of the three failed checks has reached the node.
      expect(transactionsOn(sim).commits.counts).toEqual({ committed: 3, lost: 1, aborted: 0 });
    }));

  test('waits for earlier appends to its stream instead of conflicting with them', () =>
    onOneNode(async (kv, sim) => {
      const log = kv.stream('log');
      await Promise.all([1, 2, 3].map((event) => kv.transaction().append(log, [event]).commit()));
      expect(transactionsOn(sim).commits.counts).toEqual({ committed: 3, lost: 0, aborted: 0 });
    }));

  test('on a full disk may delete, but a put is refused before it places an intent', () =>
    onOneNode(async (kv, sim) => {
      Object.defineProperty(sim.node('n1').replica, 'isFull', { value: true });
      await expect(kv.transaction().delete('a').put('b', '').commit()).rejects.toMatchObject({
        code: 'DISK_FULL',
        outcome: 'none',
      });
      await kv.transaction().check('a', 'absent').delete('b').commit();
      expect(transactionsOn(sim).commits.counts).toEqual({ committed: 1, lost: 0, aborted: 0 });
    }));

  test('that an unfinalized cluster refuses advises finalizing', () =>
    onOneNode(async (kv) => {
      around(TransactionCoordinator, 'begin', () => new KvError('NOT_SUPPORTED', 'not finalized'));
      await expect(kv.transaction().delete('a').commit()).rejects.toMatchObject({
        code: 'NOT_SUPPORTED',
        message: expect.stringContaining('not finalized'),
        advice: expect.stringContaining('kvctl cluster finalize'),
      });
    }));
});

const keep = (values: unknown) => values;

describe('atomic on several keys', () => {
  test('names the invalid argument in its error', () =>
    onOneNode(async (kv) => {
      for (const [message, ...given] of [
        // Each row has a part of the error message, followed by the arguments.
        ['0 keys', [], keep],
        ['keys[1] repeats', ['a', 'a'], keep],
        ['a pair', [[kv, 'a', 'b']], keep],
        ['same connection', [[{}, 'a']], keep],
        ['update:', ['a'], 5],
        ['array of 2 values', ['a', 'b'], () => ['1']],
        ['array of 2 values', ['a', 'b'], () => 'ab'],
        ['keepTtl', ['a'], keep, { keepTtl: 1 }],
        ['shareCommit', ['a'], keep, { shareCommit: 1 }],
      ] as unknown as [string, never, never, never?][])
        await expect(kv.atomic(...given)).rejects.toThrow(message);
      await expect(kv.snapshot('a' as never)).rejects.toThrow('must be an array');
    }));

  test('rewrites an equal value only to change its expiry', () =>
    onOneNode(async (kv) => {
      await kv.put('a', 'v');
      const ttlMs = 60_000;
      const changes = [];
      for (const options of [{}, { ttlMs, keepTtl: true }, { ttlMs, keepTtl: true }, { ttlMs }])
        changes.push((await kv.atomic(['a', 'absent'], (values) => values, options)).changed);
      // With `keepTtl`, `ttlMs` applies only while the key has no expiry.
      expect(changes).toEqual([false, true, false, true]);
    }));

  test.each([
    // The calls use 41 keys in total, and a commit holds 32.
    [true, 2],
    [undefined, 40],
  ])(
    'with shareCommit set to %s takes %i commits for 40 calls that share one key',
    (shareCommit, commits) =>
      onOneNode(async (kv, sim) => {
        await Promise.all(
          Array.from({ length: 40 }, (_, at) =>
            kv.atomic(['log', `k${at}`], ([log = '']) => [`${log}x`, ''], { shareCommit }),
          ),
        );
        expect(await kv.get('log')).toHaveLength(40);
        expect(transactionsOn(sim).commits.counts.committed).toBe(commits);
      }),
  );
});

/** Of two transactions, the older one has the lower start time, or else the lower id. */
const createIntent = (startedWallMs: number, idMs: number): Intent => ({
  decisionKey: decisionKey(bytes('k'), versionAt(idMs), /* keyGroups */ false),
  startedWallMs,
  attempt: '',
  placedAt: versionAt(0),
  write: undefined,
});

describe('a request that is blocked by an intent', () => {
  const intent = createIntent(5, 5);
  const scope = { deadlineMs: Infinity, traceparent: NO_BYTES };
  const ALREADY_BLOCKED_MS = 50;
  /** The time that a commit is expected to take, and so the shortest wait. */
  const COMMIT_MS = 40;

  /**
   * Measures how long a request waits before it aborts a transaction that never decides. The
   * request was first blocked `ALREADY_BLOCKED_MS` ago. `ownIntent` is set if it is a transaction
   * itself.
   */
  async function measureWait(
    sim: SimCluster,
    ownIntent?: Intent,
    commitMs = COMMIT_MS,
  ): Promise<number> {
    const transactions = transactionsOn(sim);
    vi.spyOn(transactions.decisions, 'read').mockResolvedValue(undefined);
    vi.spyOn(transactions.decisions, 'decide').mockResolvedValue(ABORTED);
    const { clock } = sim.machine('n1');
    const beganMs = clock.monotonicMs();
    await transactions.waitFor(
      intent,
      { blockedAtMs: beganMs - ALREADY_BLOCKED_MS, ownIntent, commitMs },
      scope,
    );
    return clock.monotonicMs() - beganMs;
  }

  test('waits for INTENT_WAIT_MS, or longer if commits are slow, but not at all if it is an older transaction', () =>
    withSimCluster(3, {}, async (sim) => {
      // The blocking intent has the start time 5 and the id 5. `toBeCloseTo(x, -1)` allows 5 ms.
      for (const older of [createIntent(4, 6), createIntent(5, 4)])
        expect(await measureWait(sim, older)).toBe(0);
      for (const other of [intent, createIntent(6, 4)])
        expect(await measureWait(sim, other)).toBeCloseTo(INTENT_WAIT_MS, -1);
      expect(await measureWait(sim)).toBeCloseTo(INTENT_WAIT_MS - ALREADY_BLOCKED_MS, -1);
      expect(await measureWait(sim, intent, /* commitMs */ 500)).toBeCloseTo(500, -1);
    }));

  test.each(['crashed', 'stopped answering'])('waits less if a member has %s', (fault) =>
    withSimCluster(3, {}, async (sim) => {
      await (await sim.connect()).putMany(Array.from({ length: 20 }, (_, at) => [`k${at}`, '']));
      if (fault === 'crashed') sim.machine('n3').crash(/* powerLoss */ false);
      else sim.node('n3').replica.read = () => {};
      const waitedMs = await measureWait(sim, intent);
      expect(waitedMs).toBeGreaterThanOrEqual(COMMIT_MS);
      // Clearly less than the full wait.
      expect(waitedMs).toBeLessThan(INTENT_WAIT_MS - 20);
    }),
  );

  test('leaves its error in the status for as long as an intent from that time remains', () =>
    onOneNode(async (_, sim) => {
      const transactions = transactionsOn(sim);
      // Two intents that are 10 and 30 ms old. The status reports the last error as `obstacle`.
      const intents = [10, 30].map((ageMs) => ({ sinceMs: sim.deadlineOn('n1', -ageMs) }));
      expect(transactions.status(intents)).toMatchObject({
        intents: 2,
        oldestIntentMs: 30,
        obstacle: '',
      });
      vi.spyOn(transactions.decisions, 'read').mockRejectedValue(new KvError('NO_QUORUM', 'down'));
      await expect(transactions.forceDecision(intent)).rejects.toThrow('to commit or abort: down');
      expect([intents, []].map((some) => transactions.status(some).obstacle)).toEqual(['down', '']);
      await sim.sleep(10);
      expect(transactions.status([{ sinceMs: sim.deadlineOn('n1', 0) }]).obstacle).toBe('');
    }));
});

test('a coordinator refuses a transaction whose id is far ahead of its clock', () =>
  onOneNode(async (_, sim) => {
    const id = { ...versionAt(0), wallMs: sim.wallMs + 3_600_000 };
    const items = [{ key: bytes('k'), expect: NO_BYTES, write: undefined }];
    const record = encodeTransaction(id, { startedWallMs: 0, items });
    expect(transactionsOn(sim).begin({ ...getOf('k'), kind: 'commit', record })?.code).toBe(
      'CLOCK_DRIFT',
    );
  }));
