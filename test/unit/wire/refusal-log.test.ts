import { expect, test } from 'vitest';
import { silentLog } from '../../../src/io/ports/log.js';
import { RefusalLog } from '../../../src/wire/channel/refusal-log.js';
import { createVirtualTime } from '../../support/virtual-time.js';

test('a client that is refused repeatedly is logged once, and again after a pause', async () => {
  const time = createVirtualTime();
  const lines: string[] = [];
  const log = { ...silentLog, warn: (_: object, message: string) => void lines.push(message) };
  const refusals = new RefusalLog(log, time.timers);
  // Each attempt comes from a new port, but the host identifies the client.
  for (let i = 0; i < 100; i++) {
    refusals.record('WRONG_CLUSTER', `127.0.0.1:${40_000 + i}`, 'another cluster');
    await time.advance(5_000);
  }
  expect(lines).toEqual(['another cluster']);
  refusals.record('WRONG_CLUSTER', '127.0.0.2:40000', 'another cluster');
  expect(lines).toHaveLength(2);
  // A refusal is forgotten after at most two minutes without an attempt.
  await time.advance(121_000);
  refusals.record('WRONG_CLUSTER', '127.0.0.1:40000', 'another cluster');
  expect(lines).toHaveLength(3);
  refusals.stop();
});
