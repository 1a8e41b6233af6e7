import { describe, expect, test } from 'vitest';
import type { ReplicaPage } from '../../../src/io/messages/peer.js';
import { ScanQueue } from '../../../src/replica/reads/scan-queue.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const PAGE: ReplicaPage = { kind: 'page', entries: [], corrupt: [] };
const AT_ONCE = 8;

/** A queue of pages. The oldest ones end when the test says so. */
function createDesk() {
  const time = createVirtualTime();
  const queue = new ScanQueue(time.clock, time.timers);
  const begun: string[] = [];
  const answers: string[] = [];
  const ends: (() => void)[] = [];
  const ask = (name: string, limit = 50, deadlineMs = Infinity): void => {
    const work = (): Promise<ReplicaPage> => {
      begun.push(name);
      return new Promise((resolve) => {
        ends.push(() => resolve(PAGE));
      });
    };
    void Promise.resolve(queue.run(limit, deadlineMs, work)).then((answer) =>
      answers.push(`${name} ${answer.kind === 'page' ? 'page' : answer.code}`),
    );
  };
  return {
    queue,
    begun,
    answers,
    ask,
    /** Names counted from `from`. */
    askMany: (count: number, from = 1, limit = 50) => {
      for (let i = from; i < from + count; i++) ask(`s${i}`, limit);
    },
    endOne: async () => {
      ends.shift()?.();
      await time.runReady();
    },
    runReady: () => time.runReady(),
    time,
  };
}

describe('scans of a replica', () => {
  test('wait for their turn, first come, first served, and few run at once', async () => {
    const desk = createDesk();
    const names = Array.from({ length: 20 }, (_, i) => `s${i + 1}`);
    desk.askMany(names.length);
    await desk.runReady();
    expect(desk.begun).toEqual(names.slice(0, AT_ONCE));
    for (let ended = 1; ended <= names.length; ended++) {
      await desk.endOne();
      expect(desk.begun).toEqual(names.slice(0, ended + AT_ONCE));
    }
    expect(desk.answers).toEqual(names.map((name) => `${name} page`));
  });

  test('may wait by the hundreds, and are refused with OVERLOADED beyond that', async () => {
    const desk = createDesk();
    desk.askMany(AT_ONCE + 400);
    await desk.runReady();
    expect(desk.answers).toEqual([]);
    desk.ask('one more');
    await desk.runReady();
    expect(desk.answers).toEqual(['one more OVERLOADED']);
    expect(desk.begun).toHaveLength(AT_ONCE);
    await desk.endOne();
    desk.ask('another');
    await desk.runReady();
    expect(desk.answers).toEqual(['one more OVERLOADED', 's1 page']);
  });

  test('count by their limit, so that large pages fill the queue sooner', async () => {
    const desk = createDesk();
    desk.askMany(AT_ONCE + 38, 1, 1_000);
    await desk.runReady();
    expect(desk.answers).toEqual([]);
    desk.ask('large', 1_000);
    desk.ask('small', 20);
    await desk.runReady();
    expect(desk.answers).toEqual(['large OVERLOADED']);
  });

  test('are refused without any work if their deadline has passed by their turn', async () => {
    const desk = createDesk();
    desk.askMany(AT_ONCE);
    desk.ask('late', 50, desk.time.clock.monotonicMs() + 10);
    desk.ask('later', 50, desk.time.clock.monotonicMs() + 1_000);
    await desk.time.advance(20);
    await desk.endOne();
    expect(desk.answers).toEqual(['s1 page', 'late TIMED_OUT']);
    expect(desk.begun.slice(AT_ONCE)).toEqual(['later']);
  });

  test('that wait when the replica stops are refused, and it waits for those in progress', async () => {
    const desk = createDesk();
    desk.askMany(AT_ONCE + 2);
    let isStopped = false;
    void desk.queue.stop().then(() => (isStopped = true));
    await desk.runReady();
    expect(desk.answers).toEqual(['s9 UNAVAILABLE', 's10 UNAVAILABLE']);
    desk.ask('too late');
    for (let i = 1; i < AT_ONCE; i++) await desk.endOne();
    expect(isStopped).toBe(false);
    await desk.endOne();
    expect(isStopped).toBe(true);
    expect(desk.begun).toHaveLength(AT_ONCE);
    expect(desk.answers).toContain('too late UNAVAILABLE');
  });
});
