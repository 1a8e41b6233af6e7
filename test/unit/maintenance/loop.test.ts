import { expect, onTestFinished, test, vi } from 'vitest';
import { silentLog } from '../../../src/io/ports/log.js';
import { sleep, type Timers } from '../../../src/io/ports/timers.js';
import { Loop, untilAborted } from '../../../src/maintenance/loop.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import type { SystemPorts } from '../../../src/io/ports/system-ports.js';

const EVERY_MS = 100;

/** A loop that has not been started, the times at which its work began, and its warnings. */
function loopOf(work: (signal: AbortSignal) => Promise<unknown>, pauseMs = () => EVERY_MS) {
  const time = createVirtualTime(0);
  const { clock, timers } = time;
  const begun: number[] = [];
  const warned: string[] = [];
  class TestLoop extends Loop<Pick<SystemPorts, 'timers' | 'log'>> {
    protected readonly name = 'the work';
    protected pauseMs = pauseMs;
    protected work(signal: AbortSignal) {
      begun.push(clock.monotonicMs());
      return work(signal);
    }
  }
  const loop = new TestLoop({
    timers,
    log: { ...silentLog, warn: (_: object, message: string) => void warned.push(message) },
  });
  return { time, timers, loop, begun, warned };
}

test('a loop does nothing before it is started, and pauses before each piece of work', async () => {
  const { time, loop, begun } = loopOf(async () => {});
  loop.restartPause();
  await time.advance(1_000);
  expect(begun).toEqual([]);
  loop.start();
  await time.advance(350);
  expect(begun).toEqual([1_100, 1_200, 1_300]);
});

test('a loop never does its work twice at once, even if it takes longer than the pause', async () => {
  const { time, timers, loop, begun } = loopOf((signal) => sleep(timers, 250, signal));
  loop.start();
  await time.advance(1_000);
  expect(begun).toEqual([100, 450, 800]);
});

test('a loop continues after a failure, and logs a reason again only after another reason or a success', async () => {
  const reasons = ['disk full', 'disk full', 'disk gone', undefined, 'disk gone'];
  const { time, loop, begun, warned } = loopOf(async () => {
    const reason = reasons.shift();
    if (reason !== undefined) throw new Error(reason);
  });
  loop.start();
  await time.advance(1_000);
  expect(begun).toHaveLength(10);
  expect(warned).toEqual(Array(3).fill('the work failed and will be retried'));
});

test('the pause of a loop can be restarted, but only during a pause', async () => {
  let everyMs = 1_000;
  const { time, timers, loop, begun } = loopOf(
    (signal) => sleep(timers, 50, signal),
    () => everyMs,
  );
  loop.start();
  await time.advance(10);
  everyMs = 100;
  loop.restartPause();
  await time.advance(110);
  expect(begun).toEqual([110]);
  // The work is running, so this has no effect. It ends at 160 ms, and a normal pause follows.
  loop.restartPause();
  await time.advance(200);
  expect(begun).toEqual([110, 260]);
});

test.each([
  ['a pause', (timers: Timers, signal: AbortSignal) => sleep(timers, 1e9, signal)],
  ['an answer', (_: unknown, signal: AbortSignal) => untilAborted(new Promise(() => {}), signal)],
])(
  'stopping ends %s that the work waits for, and nothing is begun or logged after that',
  async (_, wait) => {
    const { time, timers, loop, begun, warned } = loopOf((signal) => wait(timers, signal));
    loop.start();
    await time.advance(EVERY_MS);
    await loop.stop();
    // No timer is left.
    expect(time.waiting).toBe(0);
    loop.restartPause();
    await time.advance(1_000);
    expect({ begun, warned }).toEqual({ begun: [EVERY_MS], warned: [] });
  },
);

test('stop waits until the work has ended, even if the work ignores its signal', async () => {
  const { time, timers, loop } = loopOf(() => sleep(timers, 50));
  loop.start();
  await time.advance(EVERY_MS);
  let isOver = false;
  const stop = async (): Promise<void> => {
    await loop.stop();
    isOver = true;
  };
  const stopped = stop();
  await time.advance(49);
  expect(isOver).toBe(false);
  await time.advance(1);
  await stopped;
});

test('many calls may wait on one signal without a warning about a leak', async () => {
  const warn = vi.spyOn(process, 'emitWarning');
  onTestFinished(() => warn.mockRestore());
  const { signal } = new AbortController();
  await Promise.all(Array.from({ length: 20 }, () => untilAborted(Promise.resolve(), signal)));
  expect(warn).not.toHaveBeenCalled();
});

test("a call may wait on a signal that is not Node.js's own, as under jsdom", async () => {
  const signal = { aborted: false, addEventListener() {}, removeEventListener() {} };
  expect(await untilAborted(Promise.resolve(1), signal as unknown as AbortSignal)).toBe(1);
});
