// The audit log writes the first occurrence of an event at once, and then one line per 10 seconds
// whose `times` counts the repeats. `refused` rejects a caller, and `denied` rejects one call.
// `time.waiting` is the number of pending timers.

import { expect, test } from 'vitest';
import { AuditLog } from '../../../src/io/audit-log.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const principal = { role: 'orders', name: 'shop', serial: '4F14D465AA', notBeforeMs: 0 };

function setUp() {
  const time = createVirtualTime();
  const lines: { times?: number }[] = [];
  const audit = new AuditLog(
    { ...silentLog, always: (fields) => void lines.push(fields) },
    time.timers,
  );
  return { time, lines, audit };
}

test('repeats are counted and logged once in 10 s, whichever keys and ports they have', async () => {
  const { time, lines, audit } = setUp();
  for (let i = 0; i < 500; i++) {
    const key = Buffer.from(String(i).repeat(200));
    audit.record({ audit: 'denied', principal, from: `a:${i}`, call: 'put', key, message: '' });
  }
  expect(lines).toEqual([
    {
      audit: 'denied',
      who: 'orders/shop',
      from: 'a:0',
      serial: '4f14d465',
      call: 'put',
      // Only the first 128 bytes of a key are logged.
      key: '0'.repeat(128),
      times: 1,
    },
  ]);
  // The repeats are logged after 10 s. After 10 s more without any, the timer ends.
  await time.advance(20_000);
  expect(lines.map(({ times }) => times)).toEqual([1, 499]);
  expect(time.waiting).toBe(0);
});

test('refusals from very many addresses take a bounded number of lines, and all are counted', () => {
  const { time, lines, audit } = setUp();
  for (let i = 0; i < 5_000; i++) audit.record({ audit: 'refused', from: `a${i}:1`, message: '' });
  audit.stop();
  // 1,024 addresses get a line each. All others share two lines: the first event, and its repeats.
  expect(lines).toHaveLength(1_026);
  expect(lines.reduce((sum, { times = 0 }) => sum + times, 0)).toBe(5_000);
  expect(time.waiting).toBe(0);
});

test('a flood of refused callers does not hide which authenticated callers are denied', () => {
  const { lines, audit } = setUp();
  for (let i = 0; i < 5_000; i++) audit.record({ audit: 'refused', from: `a${i}:1`, message: '' });
  lines.length = 0;
  for (const name of ['till', 'shop'])
    audit.record({ audit: 'denied', principal: { ...principal, name }, message: '' });
  expect(lines).toMatchObject([{ who: 'orders/till' }, { who: 'orders/shop' }]);
});

test('each action of an admin has its own line', () => {
  const { lines, audit } = setUp();
  for (const message of ['a', 'b'])
    audit.record({ audit: 'admin', principal, call: 'put', message });
  expect(lines).toHaveLength(2);
});
