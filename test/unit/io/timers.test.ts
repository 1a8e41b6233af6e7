// Node.js fires a timer at once, with a warning, if its delay exceeds 2 ** 31 - 1 ms. So
// `systemTimers` splits a longer delay, and replaces an invalid one with 0.

import nodeTimers from 'node:timers';
import { afterEach, expect, test, vi } from 'vitest';
import { sleep, systemTimers } from '../../../src/io/ports/timers.js';

afterEach(() => void vi.restoreAllMocks());

// Node.js warns only once per process about some of these delays, so the test looks at its input.
test.each([
  [-5, [0]],
  [NaN, [0]],
  [2 ** 31 - 1, [2 ** 31 - 1]],
  [2 ** 32, [2 ** 31 - 1, 2 ** 31 - 1, 2]],
])('a delay of %d ms reaches Node.js as %j', async (delayMs, expected) => {
  const { setTimeout } = nodeTimers;
  const spy = vi.spyOn(nodeTimers, 'setTimeout');
  spy.mockImplementation((action: () => void) => setTimeout(action, 0));
  // The module captures `setTimeout` when it loads. The query makes it load again.
  const path = `../../../src/io/ports/timers.ts?${delayMs}`;
  const copy = (await import(path)) as { systemTimers: typeof systemTimers };
  await sleep(copy.systemTimers, delayMs);
  expect(spy.mock.calls.map(([, ms]) => ms)).toEqual(expected);
});

test.each([2 ** 31, Infinity])('a timer of %d ms does not fire at once', async (delayMs) => {
  const action = vi.fn<() => void>();
  const cancel = systemTimers.after(delayMs, action);
  await sleep(systemTimers, 1);
  cancel();
  expect(action).not.toHaveBeenCalled();
});
