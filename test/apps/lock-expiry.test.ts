import { expect, test } from 'vitest';
import type { Kv } from '../../src/index.js';
import { onStage } from '../sim/stage.js';
import { eventually } from '../support/processes.js';
import { all, HOUR_MS, sharedStore } from '../support/shared-store.js';
import { clientOn } from './sim-client.js';

const DAY_MS = 24 * HOUR_MS;
const at = sharedStore();

async function daysLeftOf(kv: Kv<string>, nowMs: number): Promise<number[]> {
  const entries = await all(kv.scan());
  return entries.map(({ expiresAtMs = Infinity }) => Math.round((expiresAtMs - nowMs) / DAY_MS));
}

test.each([0, 1_000])('the keys of a holder and leader that dies after %i ms expire', (afterMs) =>
  onStage(1, {}, async (stage) => {
    const { kv, process } = await clientOn(stage, 'dying');
    await kv.lock('order/1', { ttlMs: 600 });
    await kv.election('chief', { ttlMs: DAY_MS }).campaign('me');
    await stage.sleep(afterMs);
    process.kill(false);
    expect(await daysLeftOf(await stage.connect(), stage.wallMs)).toEqual([8, 7]);
  }),
);

test('the key of a lock that was passed on to waiters who have left is gone after a minute', () =>
  onStage(1, {}, async (stage) => {
    const kv = await stage.connect();
    const first = await kv.lock('order/1');
    const second = (await stage.connect()).lock('order/1');
    await stage.sleep(30);
    const third = (await stage.connect()).lock('order/1', { waitMs: 200 });
    await stage.sleep(30);
    await first.release();
    await expect(third).rejects.toMatchObject({ code: 'TIMED_OUT' });
    await (await second).release();
    expect(await kv.count('lock/')).toBe(1);
    await stage.sleep(60_000);
    expect(await kv.count('lock/')).toBe(0);
  }));

test('a lock outlasts clocks that jump by days, and tokens grow after its key has expired', async () => {
  const first = await (await at.connect()).lock('order/1', { ttlMs: DAY_MS });
  await at.store.advance(7 * DAY_MS);
  expect(await at.kv.tryLock('order/1')).toBeUndefined();
  await at.store.advance(9 * DAY_MS);
  expect(await at.kv.count('lock/')).toBe(0);
  await using second = await at.kv.lock('order/1');
  expect(second.token > first.token).toBe(true);
  await eventually('the first holder is told', () => first.signal.aborted);
});
