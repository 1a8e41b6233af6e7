// Tests the base of the simulation: virtual time, processes, clocks and seeded randomness.

import * as fc from 'fast-check';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { Kernel } from '../world/kernel.js';
import { MachineClock, SimProcess } from '../world/process.js';
import { createStream } from '../world/seed.js';

function createProcess(kernel: Kernel): SimProcess {
  return new SimProcess(
    kernel,
    'n1',
    /* host */ 0,
    new MachineClock(kernel, 500),
    createStream(1, 'n1'),
  );
}

describe('virtual time', () => {
  test('fails a run that never ends', async () => {
    const kernel = new Kernel();
    // The kernel detects a hang by real time, so let real time pass as fast as virtual time.
    const realTime = vi.spyOn(performance, 'now').mockImplementation(() => kernel.nowMs);
    onTestFinished(() => realTime.mockRestore());
    const running = kernel.run(async () => {
      for (;;) await kernel.sleep(100);
    });
    await expect(running).rejects.toThrow('the run hangs');
  });

  test('runs events in time order, and simultaneous events in the order of scheduling', async () => {
    const delays = fc.array(fc.integer({ min: 0, max: 5 }), { maxLength: 60 });
    await fc.assert(
      fc.asyncProperty(delays, async (asked) => {
        const kernel = new Kernel();
        const order: number[] = [];
        await kernel.run(async () => {
          for (const [i, delayMs] of asked.entries()) {
            kernel.schedule(delayMs, /* owner */ undefined, () => order.push(i));
          }
          await kernel.sleep(10);
        });
        const expected = [...asked.keys()].sort(
          (a, b) => (asked[a] as number) - (asked[b] as number) || a - b,
        );
        expect(order).toEqual(expected);
      }),
      { seed: 3, numRuns: 60 },
    );
  });

  test('lets every promise settle between two events', async () => {
    const kernel = new Kernel();
    const order: string[] = [];
    const chain = async () => {
      for (let i = 0; i < 50; i++) await Promise.resolve();
      order.push('promises');
    };
    await kernel.run(async () => {
      kernel.schedule(1, /* owner */ undefined, () => void chain());
      kernel.schedule(1, /* owner */ undefined, () => order.push('next event'));
      await kernel.sleep(2);
    });
    expect(order).toEqual(['promises', 'next event']);
  });

  test('fails a run that waits with no event left, or in which an event throws', async () => {
    await expect(new Kernel().run(() => new Promise(() => {}))).rejects.toThrow('nothing is left');
    const kernel = new Kernel();
    const throwing = kernel.run(async () => {
      kernel.schedule(1, /* owner */ undefined, () => {
        throw new Error('from an event');
      });
      await kernel.sleep(2);
    });
    await expect(throwing).rejects.toThrow('from an event');
  });
});

describe('a simulated process', () => {
  test('runs no timer after it is killed', async () => {
    const kernel = new Kernel();
    const process = createProcess(kernel);
    const done: string[] = [];
    await kernel.run(async () => {
      process.timers.after(5, () => done.push('before'));
      process.timers.after(15, () => done.push('after'));
      process.timers.every(20, () => done.push('every'));
      await kernel.sleep(10);
      process.kill(/* lostInFlight */ false);
      process.timers.turn(() => done.push('turn'));
      await kernel.sleep(100);
    });
    expect(done).toEqual(['before']);
  });

  test('runs the timers that became due during a pause when it resumes, in their order', async () => {
    const kernel = new Kernel();
    const process = createProcess(kernel);
    const done: string[] = [];
    await kernel.run(async () => {
      for (const delayMs of [30, 10, 20]) {
        process.timers.after(delayMs, () => done.push(`${delayMs} at ${kernel.nowMs}`));
      }
      const cancel = process.timers.after(15, () => done.push('cancelled'));
      process.pause();
      await kernel.sleep(25);
      cancel();
      process.resume();
      await kernel.sleep(25);
    });
    expect(done).toEqual(['10 at 25', '20 at 25', '30 at 30']);
  });

  test('can be killed just before its n-th event', async () => {
    const kernel = new Kernel();
    const process = createProcess(kernel);
    const done: number[] = [];
    await kernel.run(async () => {
      for (let i = 1; i <= 5; i++) process.timers.after(i, () => done.push(i));
      process.afterEvents(3, () => process.kill(/* lostInFlight */ false));
      await kernel.sleep(10);
    });
    expect(done).toEqual([1, 2]);
  });
});

describe('a simulated clock', () => {
  test('applies a skew only to its wall time, and a rate to its monotonic time too', async () => {
    const kernel = new Kernel();
    // The monotonic time starts at 500 ms, and the wall time is 40 ms ahead.
    const clock = new MachineClock(kernel, 500, 40);
    await kernel.run(async () => {
      const startMs = clock.wallMs();
      await kernel.sleep(100);
      expect(clock.wallMs() - startMs).toBe(100);
      // From 40 ms ahead to 5,000 ms behind is a jump of -5,040 ms.
      clock.setSkew(-5_000);
      expect(clock.wallMs() - startMs).toBe(100 - 5_040);
      expect(clock.monotonicMs()).toBe(600);
      // The next 100 ms count as 150 ms, so the clock gains 50 ms.
      clock.setRate(1.5);
      await kernel.sleep(100);
      expect(clock.monotonicMs()).toBe(750);
      expect(clock.wallMs() - startMs).toBe(250 - 5_040);
      expect(clock.skewMs).toBe(-4_950);
    });
  });
});

function draw(seed: number, name: string): number[] {
  const stream = createStream(seed, name);
  return Array.from({ length: 8 }, () => stream.next());
}

describe('a random stream', () => {
  test('repeats for the same seed and name, and differs if either differs', () => {
    expect(draw(1, 'a')).toEqual(draw(1, 'a'));
    // The last seed differs from 1 only above its lowest 32 bits.
    const others = [draw(1, 'a'), draw(2, 'a'), draw(1, 'b'), draw(2 ** 40 + 1, 'a')];
    expect(new Set(others.map(String)).size).toBe(4);
  });

  test('is uniformly distributed', () => {
    const stream = createStream(7, 'spread');
    const counts = Array.from({ length: 16 }, () => 0);
    for (let i = 0; i < 16_000; i++) {
      const at = stream.below(16);
      counts[at] = (counts[at] as number) + 1;
    }
    for (const count of counts) expect(Math.abs(count - 1_000)).toBeLessThan(150);
  });
});
