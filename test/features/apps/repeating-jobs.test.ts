// Repeating jobs. Tests of days and time zones use the test store, whose clock can jump ahead.

import { expect, test } from 'vitest';
import { findTickAfter } from '../../../src/client/patterns/queues/repeating-jobs.js';
import type { Job } from '../../../src/index.js';
import { startTestStore } from '../../../src/testing/test-store.js';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { withThreeNodes } from '../streams/helpers.js';

const HOURLY = { id: 'report', cron: '0 * * * *' };
const idOfTick = (atMs: number) => `report@${new Date(atMs).toISOString()}`;

test('each tick runs once, however many instances declare the job and run workers', () =>
  withThreeNodes(async (kv, sim) => {
    const ticks: number[] = [];
    for (const _ of upTo(4)) {
      const queue = (await sim.connect()).queue('q');
      await queue.add('data', { id: 'report', cron: '*/2 * * * * *' });
      queue.work((_data, { id }) => ticks.push(Date.parse(id.slice('report@'.length))));
      await sim.sleep(1_700);
    }
    await sim.until(() => ticks.length === 10);
    expect(ticks.map((atMs) => atMs - (ticks[0] as number))).toEqual(
      upTo(10).map((n) => n * 2_000),
    );
    await kv.queue('q').remove('report');
    await sim.sleep(5_000);
    expect([ticks.length, await kv.count('queue/')]).toEqual([10, 0]);
  }));

test('missed ticks run as one job, also if the expression has changed meanwhile', async () => {
  await using store = await startTestStore();
  const queue = store.kv.queue<string>('q');
  await queue.add('old', HOURLY);
  const { runAtMs: firstTickMs = 0 } = (await queue.get('report')) ?? {};
  await store.advance(5 * HOUR_MS);
  expect(await queue.tryAdd('old', HOURLY)).toMatchObject({ added: false });
  const yearly = { id: 'report', cron: '0 0 1 1 *', timeZone: 'Asia/Tokyo' };
  expect(await queue.tryAdd('new', yearly)).toMatchObject({ added: true });
  const runs: string[] = [];
  await using _ = queue.work((data, { id }: Job) => runs.push(`${id} ${data}`));
  await queue.waitUntilIdle();
  expect(runs).toEqual([`${idOfTick(firstTickMs)} new`]);
  const { jobs } = await queue.list();
  expect(jobs).toMatchObject([{ ...yearly, state: 'delayed' }]);
  expect(new Date(jobs[0]?.runAtMs ?? 0).toISOString()).toMatch(/-12-31T15:00:00/);
});

test('a tick that fails does not stop the later ones', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    await queue.add(1, { id: 'report', cron: '* * * * * *' });
    let runs = 0;
    queue.work(() => Promise.reject(new Error(`${++runs}`)), { retries: 0, onError() {} });
    await sim.until(() => runs === 3);
    await queue.waitUntilIdle();
    expect(await queue.stats()).toMatchObject({ dead: 3, delayed: 1 });
  }));

test('a repeating job and a single one cannot replace each other', () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue('q');
    await queue.addMany([
      { data: 1, ...HOURLY },
      { data: 1, id: 'single' },
    ]);
    const before = await queue.list();
    const results = await Promise.allSettled([
      queue.add(2, { id: 'report', replace: true }),
      queue.add(2, { ...HOURLY, id: 'single' }),
      queue.add(2, { id: 'single' }),
    ]);
    expect(results).toMatchObject([{ reason: INVALID }, { reason: INVALID }, { value: 'single' }]);
    expect(await queue.list()).toEqual(before);
  }));

test('a repeating job whose time zone a worker does not know holds up no other job', () =>
  withThreeNodes(async (kv, sim) => {
    const repeat = { cron: '* * * * *', timeZone: 'Mars/Olympus' };
    const record = { data: 1, tickAtMs: 1, attempts: 0, repeat };
    await kv.put('queue/q/#job/0000000000000001-a#report', JSON.stringify(record));
    await kv.queue('q').addMany(upTo(50).map((data) => ({ data })));
    let done = 0;
    const errors: unknown[] = [];
    const onError = (error: unknown) => errors.push(error);
    kv.queue('q').work(() => sim.sleep(20).then(() => done++), { onError });
    expect(await sim.until(() => done === 50)).toBeLessThan(3_000);
    expect(String(errors[0])).toContain('Mars/Olympus');
  }));

// In Berlin, clocks jump from 02:00 to 03:00 on 2027-03-28, and back on 2027-10-31.
test.each([
  ['a skipped time runs at the jump', '30 2 * * *', '03-27T12:00', ['03-28T01:00', '03-29T00:30']],
  ['one of several is left out', '30 2,14 * * *', '03-27T15:00', ['03-28T12:30', '03-29T00:30']],
  ['a repeated time runs once', '30 2 * * *', '10-30T12:00', ['10-31T00:30', '11-01T01:30']],
  ['an hourly job keeps its pace', '0 * * * *', '10-31T00:00', ['10-31T01:00', '10-31T02:00']],
])('at a change of daylight saving time, %s', (_, cron, from, expected) => {
  let atMs = Date.parse(`2027-${from}Z`);
  const ticks = expected.map(
    () => (atMs = findTickAfter({ cron, timeZone: 'Europe/Berlin' }, atMs) ?? 0),
  );
  expect(ticks).toEqual(expected.map((time) => Date.parse(`2027-${time}Z`)));
});
