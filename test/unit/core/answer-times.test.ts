// `ResponseTimes` tracks how fast one peer responds. Its methods take times in milliseconds:
// `recordSent(nowMs)`, `recordResponse(sentAtMs, nowMs)`, `recordLatency(elapsedMs, nowMs)` and
// `isSilent(nowMs)`. A fast peer is silent after 20 ms without a response.

import { expect, test } from 'vitest';
import { ResponseTimes } from '../../../src/core/load/response-times.js';
import { orderPeers } from '../../../src/coordinator/peers/peer-state.js';
import { seededRandom } from '../../support/seeded-random.js';

test('about one answer in a hundred takes longer than the p99 estimate, however fast the peer is', () => {
  for (const scaleMs of [0.2, 5, 400]) {
    const random = seededRandom(7);
    const estimate = new ResponseTimes();
    // Draws response times from an exponential distribution.
    const draw = (): number => scaleMs * -Math.log(1 - random.fraction());
    for (let i = 0; i < 20_000; i++) estimate.recordLatency(draw(), 0);
    let above = 0;
    for (let i = 0; i < 20_000; i++) {
      const ms = draw();
      if (ms > estimate.p99Ms) above++;
      estimate.recordLatency(ms, 0);
    }
    expect(above / 20_000).toBeGreaterThan(0.006);
    expect(above / 20_000).toBeLessThan(0.014);
    expect(estimate.typicalMs).toBeGreaterThan(scaleMs / 3);
    expect(estimate.typicalMs).toBeLessThan(scaleMs * 3);
  }
});

test('peers are ordered with the local node first, then by speed, then by preference, and suspected ones last', () => {
  const peers = [
    { local: false, typicalMs: 3, isSuspected: false },
    { local: false, typicalMs: 1, isSuspected: false },
    { local: true, typicalMs: 9, isSuspected: false },
    { local: false, typicalMs: 0, isSuspected: true },
    { local: false, typicalMs: 1, isSuspected: false },
  ];
  // The result has indexes into `peers`, whose own order is the preference.
  expect(orderPeers(peers)).toEqual([2, 1, 4, 0, 3]);
});

test('a lost call makes a peer silent only until a later call is answered', () => {
  const times = new ResponseTimes();
  times.recordSent(0);
  expect(times.isSilent(100)).toBe(true);
  times.recordSent(100);
  times.recordResponse(100, 101);
  expect(times.isSilent(500)).toBe(false);
  times.recordSent(500);
  expect([times.isSilent(505), times.isSilent(600)]).toEqual([false, true]);
});

test('a silent peer that has not been called for over a second is tried again', () => {
  const times = new ResponseTimes();
  times.recordSent(0);
  // A coordinator calls a peer last only while the peer is recently silent.
  expect([times.isRecentlySilent(100), times.isRecentlySilent(1_500)]).toEqual([true, false]);
});
