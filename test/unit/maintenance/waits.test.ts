import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import { CancelableWaits } from '../../../src/maintenance/cancelable-waits.js';
import { createVirtualTime } from '../../support/virtual-time.js';

setFlagsFromString('--expose-gc');
const collectGarbage = runInNewContext('gc') as () => void;

/** Waits for a time that is reached, on its own clock. */
async function waited(): Promise<WeakRef<object>> {
  const time = createVirtualTime(0);
  const clock = { ...time.clock };
  const waits = new CancelableWaits(clock, time.timers);
  const moment = waits.until(clock.monotonicMs() + 10);
  await time.advance(10);
  expect(await moment).toBe(false);
  return new WeakRef(clock);
}

test('waits that have ended do not pile up in memory', async () => {
  const clocks: WeakRef<object>[] = [];
  for (let i = 0; i < 200; i++) clocks.push(await waited());
  await new Promise(setImmediate);
  collectGarbage();
  // V8 may keep a few closures alive, for example while it optimizes them. A leak keeps them all.
  expect(clocks.filter((clock) => clock.deref() !== undefined).length).toBeLessThan(50);
});
