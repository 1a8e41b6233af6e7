// `kvctl cluster prepare-stop` announces an intent in its node's status: `waiting` while stopping
// is unsafe, and then `stopping`. `setIntent` renews the announcement, and returns the old intent.
// `time.waiting` is the number of pending timers.

import { expect, test } from 'vitest';
import { STOP_INTENT_TTL_MS, StopAnnouncement } from '../../../src/node/stop-announcement.js';
import { recordLog } from '../../support/recorded-log.js';
import { createVirtualTime } from '../../support/virtual-time.js';

function setUp() {
  const time = createVirtualTime();
  const log = recordLog();
  return { time, log, announcement: new StopAnnouncement(time.clock, time.timers, log) };
}

test('a node forgets after a while that a peer was allowed to stop', async () => {
  const { time, announcement } = setUp();
  announcement.recordStoppingPeer('n2');
  await time.advance(STOP_INTENT_TTL_MS - 1);
  expect(announcement).toMatchObject({ stoppingPeers: ['n2'], intent: 'none' });
  await time.advance(1);
  expect(announcement.stoppingPeers).toEqual([]);
});

test('an announcement expires unless it is renewed', async () => {
  const { time, announcement } = setUp();
  expect(announcement.setIntent('waiting')).toBe('none');
  await time.advance(STOP_INTENT_TTL_MS - 1);
  expect(announcement.setIntent('stopping')).toBe('waiting');
  await time.advance(STOP_INTENT_TTL_MS - 1);
  expect(announcement.intent).toBe('stopping');
  await time.advance(1);
  expect(announcement.setIntent('stopping')).toBe('none');
});

test('a wait is logged once for each reason, and ends when its caller stops renewing it', async () => {
  const { time, log, announcement } = setUp();
  for (const reason of ['n2 is down', 'n2 is down', 'n2 is refilling', 'n2 is refilling']) {
    announcement.setIntent('waiting', reason);
    await time.advance(STOP_INTENT_TTL_MS - 1);
    expect(announcement.waitReason).toBe(reason);
  }
  await time.advance(1);
  expect(announcement.waitReason).toBe('');
  expect(log.lines).toEqual(
    ['n2 is down', 'n2 is refilling', 'ended before it was safe'].map((text) =>
      expect.stringContaining(text),
    ),
  );
});

test.each([
  ['stopping', 'is about to stop'],
  ['none', 'ended before it was safe'],
] as const)('the intent %s is logged only if it ends a wait', (intent, text) => {
  const { time, log, announcement } = setUp();
  // Only the second call, which begins a wait, and the third, which ends it, are logged.
  for (const each of [intent, 'waiting', intent, intent] as const) announcement.setIntent(each);
  expect(log.lines).toEqual([
    expect.stringContaining('not safe yet'),
    expect.stringContaining(text),
  ]);
  expect(time.waiting).toBe(0);
});

test('a node that stops during a wait leaves no timer', () => {
  const { time, announcement } = setUp();
  announcement.setIntent('waiting');
  announcement.stop();
  expect(time.waiting).toBe(0);
});
