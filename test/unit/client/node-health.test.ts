// `NodeHealth` is the SDK's view of one node. All arguments are the current time in milliseconds.
// `beginProbe` returns whether a probe may start, and the probe ends with `becomeLagging` or
// `becomeHealthy`. The next probe must wait for `SILENCE_MS.plain`.

import { expect, test } from 'vitest';
import { NodeHealth } from '../../../src/client/connection/nodes/node-health.js';
import { SILENCE_MS } from '../../../src/client/connection/tuning.js';
import { LONG_SILENCE_MS } from '../../../src/core/load/tuning.js';

function laggingSince(nowMs: number): NodeHealth {
  const health = new NodeHealth();
  health.beginProbe(nowMs);
  health.becomeLagging(nowMs);
  return health;
}

test('a node is not probed again during a probe, while it is lagging, or just after a probe', () => {
  const health = new NodeHealth();
  expect([health.beginProbe(0), health.beginProbe(1_000)]).toEqual([true, false]);
  health.becomeLagging(1_000);
  expect(health.beginProbe(2_000)).toBe(false);
  health.becomeHealthy(2_000);
  expect(health.beginProbe(2_000 + SILENCE_MS.plain - 1)).toBe(false);
  expect(health.beginProbe(2_000 + SILENCE_MS.plain)).toBe(true);
});

test('a node counts as lagging only from a failed probe until it recovers', () => {
  const health = new NodeHealth();
  health.beginProbe(0);
  expect(health.isLaggingOrFailing(0)).toBe(false);
  health.becomeLagging(0);
  expect(health.isLaggingOrFailing(60_000)).toBe(true);
  health.becomeHealthy(60_000);
  expect(health.isLaggingOrFailing(60_000)).toBe(false);
});

test('a node that failed a request counts as failing for a second or until its link reopens, even after a good probe', () => {
  const health = laggingSince(0);
  health.onRequestFailed(0);
  health.becomeHealthy(1);
  expect([health.isLaggingOrFailing(1), health.isLaggingOrFailing(LONG_SILENCE_MS)]).toEqual([
    true,
    false,
  ]);
  // Once the link has reopened, the node is no longer failing, even within that second.
  health.onOpened();
  expect(health.isLaggingOrFailing(1)).toBe(false);
});
