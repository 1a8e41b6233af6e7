import { expect, test } from 'vitest';
import type { Connection } from '../../src/client/connection.js';
import { Places } from '../../src/client/sagas/places.js';
import { createVirtualTime } from '../virtual-time.js';

test('a burst of saga runs is accepted whole, however long the process takes to make the calls', async () => {
  const time = createVirtualTime(0);
  let busyMs = 0;
  const connection = {
    timers: time.timers,
    nowMs: () => time.clock.monotonicMs() + busyMs,
    pause: (ms: number, signal?: AbortSignal) =>
      new Promise<void>((resolve) => {
        time.timers.after(ms, resolve);
        signal?.addEventListener('abort', () => resolve());
      }),
  };
  const places = new Places(connection as Connection, undefined);
  const ends = Promise.allSettled(
    Array.from({ length: 2_000 }, async () => {
      busyMs += 0.05;
      (await places.take(5_000, new AbortController().signal)).giveBack();
    }),
  );
  await time.advance(100);
  expect((await ends).filter(({ status }) => status === 'rejected').length).toBe(0);
});
