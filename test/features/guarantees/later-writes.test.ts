// A client that reaches only one node, as behind a load balancer, follows that node's clock. Its
// write must still win over an earlier one from a clock that is ahead.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';
import { connectOnlyTo, keepDistantKeyUnstaged, WRITES } from './requests.js';

const SKEW_MS = 200;
/** Long enough for the slowest replica to store a write. */
const SYNC_MS = 5;

interface Scene {
  readonly sim: SimCluster;
  /** Follows the clock of n1, which is ahead. */
  readonly ahead: Kv<string>;
  readonly behind: Kv<string>;
  /** The number of puts that coordinators have received since the last call. */
  readonly countAttempts: () => number;
}

function withSkew(run: (scene: Scene) => Promise<void>): Promise<void> {
  let attempts = 0;
  around(NodeCoordinator, 'execute', (execute, [operation]) => {
    if (operation.kind === 'put') attempts++;
    execute(operation);
  });
  const countAttempts = (): number => {
    const count = attempts;
    attempts = 0;
    return count;
  };
  return withSimCluster(3, {}, async (sim) => {
    sim.machine('n1').clock.setSkew(SKEW_MS);
    const { kv: ahead } = await connectOnlyTo(sim, 'n1');
    const { kv: behind } = await connectOnlyTo(sim, 'n2');
    await run({ sim, ahead, behind, countAttempts });
  });
}

describe('a plain write wins over an earlier one that its coordinator holds', () => {
  test.each(Object.entries(WRITES))('which was %s', (_, write) =>
    withSkew(async ({ sim, ahead, behind }) => {
      keepDistantKeyUnstaged();
      await write(ahead, ['put', 'deleted'], { value: 'earlier' });
      await sim.sleep(SYNC_MS);
      const results = await Promise.all([behind.put('put', 'later'), behind.delete('deleted')]);
      expect(results.map(({ shadowedBy }) => shadowedBy)).toEqual([undefined, undefined]);
      expect(await behind.getEntry('put')).toMatchObject({ value: 'later', ...results[0] });
      expect(await behind.get('deleted')).toBeUndefined();
    }),
  );

  test('in call order, if several are in flight', () =>
    withSkew(async ({ sim, ahead, behind }) => {
      await ahead.put('k', 'earlier');
      await sim.sleep(SYNC_MS);
      await Promise.all(['first', 'second', 'last'].map((value) => behind.put('k', value)));
      expect(await ahead.get('k')).toBe('last');
    }));

  test('with its whole time to live', () =>
    withSkew(async ({ sim, ahead, behind }) => {
      await ahead.put('k', 'earlier', { consistency: 'ALL' });
      const { version, expiresAtMs } = await behind.put('k', 'later', { ttlMs: 60_000 });
      await sim.sleep(SYNC_MS);
      expect(expiresAtMs).toBe(version.wallMs + 60_000);
      expect(await ahead.getEntry('k')).toMatchObject({ value: 'later', expiresAtMs });
    }));

  test('also if its key has just entered a full index', () =>
    withSkew(async ({ sim, ahead, behind }) => {
      const { index } = sim.node('n2').replica;
      index.shrink(0);
      const filler = Array.from({ length: index.capacity + 100 }, (_, at) => `filler/${at}`);
      await behind.putMany(filler.map((key) => [key, 'x']));
      expect(index.size).toBe(index.capacity);
      await ahead.put('filler/0', 'earlier', { consistency: 'ALL' });
      await behind.delete('filler/0');
      expect(await ahead.get('filler/0')).toBeUndefined();
    }));
});

test('only a write that would lose takes a second attempt, and none takes a third', () =>
  withSkew(async ({ ahead, behind, countAttempts }) => {
    await behind.put('k', 'first', { consistency: 'ALL' });
    await ahead.put('k', 'second', { consistency: 'ALL' });
    expect(countAttempts()).toBe(2);
    // After this attempt is refused, the key gets yet another newer version.
    let isFirst = true;
    around(NodeCoordinator, 'execute', (execute, [operation]) => {
      if (operation.options.mayRestamp || !isFirst) return execute(operation);
      isFirst = false;
      void ahead.put('k', 'concurrent', { consistency: 'ALL' }).then(() => execute(operation));
    });
    expect((await behind.put('k', 'third')).shadowedBy).toBeDefined();
    expect(await behind.get('k')).toBe('concurrent');
  }));

test('a write whose version the caller has supplied is never stamped again', () =>
  withSkew(async ({ ahead, behind }) => {
    const { version } = await behind.put('k', 'first');
    const second = await ahead.put('k', 'second', { consistency: 'ALL' });
    expect(await behind.put('k', 'first', { version })).toEqual({
      version,
      shadowedBy: second.version,
    });
  }));
