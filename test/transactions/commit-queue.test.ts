import { expect, test } from 'vitest';
import type { Context } from '../../src/coordinator/context.js';
import { CommitQueue } from '../../src/coordinator/transactions/commit-queue.js';
import type { StepwiseRequest } from '../../src/coordinator/transactions/stepwise-request.js';
import type { Part } from '../../src/core/transactions/transaction.js';
import { sleep } from '../../src/io/ports/timers.js';
import { createVirtualTime } from '../virtual-time.js';

/** Offers commits at once, each as its keys and how long it takes. Tells when each began, or why not. */
async function beginnings(timeoutMs: number, ...commits: [keys: string, takesMs: number][]) {
  const time = createVirtualTime();
  const { clock, timers } = time;
  const queue = new CommitQueue({ clock, timers, counters: { shed: 0 } } as unknown as Context);
  const startMs = clock.monotonicMs();
  const request = { isInFlight: true, deadlineMs: startMs + timeoutMs } as StepwiseRequest;
  const ends = commits.map(([keys, takesMs]) => {
    const parts = keys.split(' ').map((key) => ({ key: Buffer.from(key) }) as unknown as Part);
    const commit = async (): Promise<number> => {
      const beganMs = clock.monotonicMs() - startMs;
      await sleep(timers, takesMs);
      return beganMs;
    };
    return queue.run(request, parts, commit).catch(({ code }) => code);
  });
  await time.advance(60_000);
  return Promise.all(ends);
}

test('commits that share a key take turns, and others do not wait', async () => {
  const began = await beginnings(5_000, ['a b', 10], ['b c', 10], ['d', 10], ['c', 10]);
  expect(began).toEqual([0, 10, 0, 20]);
});

test('a commit that is stuck holds up the next one for half a second', async () => {
  expect(await beginnings(5_000, ['a', 30_000], ['a', 10], ['a', 10])).toEqual([0, 500, 510]);
});

test('a commit that has waited for half of its time is refused, and takes no turn', async () => {
  const began = await beginnings(500, ['a', 200], ['a', 200], ['a', 200], ['a', 200]);
  expect(began).toEqual([0, 200, 'OVERLOADED', 'OVERLOADED']);
});

test('at five times its capacity a node keeps its rate of commits, and none is late', async () => {
  const [perMs, timeoutMs, stormMs] = [1, 5_000, 12_000];
  const time = createVirtualTime();
  const { clock, timers } = time;
  const queue = new CommitQueue({ clock, timers, counters: { shed: 0 } } as unknown as Context);
  // The commits that run share one processor.
  const running = new Map<() => void, number>();
  const commit = () => new Promise<void>((resolve) => void running.set(resolve, 1));
  const ends = { inTime: 0, late: 0, OVERLOADED: 0 };
  for (let ms = 0, n = 0; ms < stormMs; ms += 10) {
    if (ms === stormMs / 2) ends.inTime = 0;
    for (; n < 5 * perMs * ms; n++) {
      const deadlineMs = clock.monotonicMs() + timeoutMs;
      const parts = [{ key: Buffer.from(`${n}`) } as unknown as Part];
      queue.run({ isInFlight: true, deadlineMs } as StepwiseRequest, parts, commit).then(
        () => ends[clock.monotonicMs() < deadlineMs ? 'inTime' : 'late']++,
        ({ code }: { code: 'OVERLOADED' }) => ends[code]++,
      );
    }
    const share = (10 * perMs) / running.size;
    for (const [end, left] of running) {
      if (left > share) running.set(end, left - share);
      else if (running.delete(end)) end();
    }
    await time.advance(10);
  }
  expect(ends.inTime).toBeGreaterThan((0.9 * perMs * stormMs) / 2);
  expect(ends.late).toBe(0);
});
