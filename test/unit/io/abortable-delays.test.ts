// `afterDelayOrAbort` calls its callback when the delay ends or any of its signals aborts, unless
// the wait is canceled first. It ignores an undefined signal.

import { getEventListeners } from 'node:events';
import { expect, test, vi } from 'vitest';
import { afterDelayOrAbort, sleep } from '../../../src/io/ports/timers.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const WAITS = 100;

test.each([
  { end: 'delay', calls: WAITS },
  { end: 'abort', calls: WAITS },
  { end: 'cancel', calls: 0 },
])(
  'waits share one abort listener, and leave no listener or timer behind after their $end',
  async ({ end, calls }) => {
    const time = createVirtualTime(0);
    const [neverAborted, other] = [new AbortController(), new AbortController()];
    const callback = vi.fn<() => void>();
    const cancels = Array.from({ length: WAITS }, () =>
      afterDelayOrAbort(time.timers, 10, [neverAborted.signal, undefined, other.signal], callback),
    );
    expect(getEventListeners(neverAborted.signal, 'abort')).toHaveLength(1);
    if (end === 'delay') await time.advance(10);
    else if (end === 'abort') other.abort();
    else for (const cancel of cancels) cancel();
    expect(getEventListeners(neverAborted.signal, 'abort')).toEqual([]);
    await time.advance(10);
    expect(callback).toHaveBeenCalledTimes(calls);
  },
);

test('sleep rejects with the reason of a signal that is aborted during or before it', async () => {
  const { timers } = createVirtualTime(0);
  const controller = new AbortController();
  const sleeping = sleep(timers, 10, controller.signal);
  controller.abort(new Error('stopped'));
  await expect(sleeping).rejects.toThrow('stopped');
  await expect(sleep(timers, 10, controller.signal)).rejects.toThrow('stopped');
});
