// Tests the load generators of `kvctl bench`. A closed loop starts an operation when another ends,
// and an open loop starts operations at a fixed rate.

import { describe, expect, test } from 'vitest';
import { runClosedLoop, runOpenLoop } from '../../../cli/commands/bench/load.js';
import { createOperationChooser, WORKLOADS } from '../../../cli/commands/bench/workloads.js';
import { BenchRandom } from '../../../cli/commands/bench/bench-random.js';

const FOR_EVER = Number.POSITIVE_INFINITY;

describe('a closed loop', () => {
  test('keeps the given number of operations under way, and starts no more than the total', async () => {
    let underWay = 0;
    let most = 0;
    let begun = 0;
    await runClosedLoop(
      async () => {
        begun++;
        most = Math.max(most, ++underWay);
        await Promise.resolve();
        underWay--;
      },
      /* inFlight */ 4,
      { operations: 50, durationMs: FOR_EVER },
    );
    expect([begun, most, underWay]).toEqual([50, 4, 0]);
  });

  test('ends when its time is over', async () => {
    let begun = 0;
    const run = () => {
      begun++;
      return Promise.resolve();
    };
    await runClosedLoop(run, /* inFlight */ 1, { operations: FOR_EVER, durationMs: 0 });
    expect(begun).toBe(0);
  });
});

describe('an open loop', () => {
  test('counts latency from when an operation was due, so that a slow operation also counts for those that wait behind it', async () => {
    const due: number[] = [];
    let release: (() => void) | undefined;
    const stalled = new Promise<void>((resolve) => {
      release = resolve;
    });
    const run = (dueMs: number) => {
      due.push(dueMs);
      return due.length === 1 ? stalled : Promise.resolve();
    };
    // One at a time: no other operation can start while the first one stalls, although 20 are due.
    const running = runOpenLoop(run, /* perSecond */ 1_000, /* inFlight */ 1, {
      operations: 20,
      durationMs: 20,
    });
    // Longer than the 20 ms in which the operations are due.
    const stallEndsMs = performance.now() + 30;
    await expect.poll(() => performance.now() >= stallEndsMs).toBe(true);
    expect(due).toHaveLength(1);
    release?.();
    await running;
    expect(due).toHaveLength(20);
    // The operations were due one millisecond apart, whenever they started.
    for (const [at, dueMs] of due.entries()) expect(dueMs - (due[0] as number)).toBeCloseTo(at, 6);
  });

  test('of no operations ends at once', async () => {
    const limit = { operations: 0, durationMs: 1_000 };
    expect(
      await runOpenLoop(
        () => expect.fail('nothing was due'),
        /* perSecond */ 1,
        /* inFlight */ 1,
        limit,
      ),
    ).toBe(0);
  });
});

describe('the mix of operations', () => {
  test.each(Object.keys(WORKLOADS) as (keyof typeof WORKLOADS)[])(
    'of workload %s draws operations with its percentages, which add up to 100',
    (name) => {
      const { shares } = WORKLOADS[name];
      expect(Object.values(shares).reduce((sum: number, share) => sum + share, 0)).toBe(100);
      const mix = createOperationChooser(shares, new BenchRandom(1));
      const drawn: Record<string, number> = {};
      for (let i = 0; i < 10_000; i++) {
        const operation = mix();
        drawn[operation] = (drawn[operation] ?? 0) + 1;
      }
      expect(Object.keys(drawn).sort()).toEqual(Object.keys(shares).sort());
      for (const [operation, share] of Object.entries(shares)) {
        // Within 1.5 % of the 10,000 draws.
        expect(Math.abs((drawn[operation] ?? 0) - share * 100)).toBeLessThan(150);
      }
    },
  );
});
