import { describe, expect, test } from 'vitest';
import type { ReplicaPage } from '../../../src/io/messages/peer.js';
import { ScanQueue } from '../../../src/replica/reads/scan-queue.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const PAGE: ReplicaPage = { kind: 'page', entries: [], corrupt: [] };
const MAX_IN_FLIGHT = 8;

/** Creates a queue whose pages run until `endOne` finishes the oldest of them. */
function createHarness() {
  const time = createVirtualTime();
  const queue = new ScanQueue(time.clock, time.timers);
  const begun: string[] = [];
  const answers: string[] = [];
  const ends: (() => void)[] = [];
  /**
   * Requests a page of `limit` keys. Its name goes to `begun` when it starts, and to `answers` with
   * its result.
   */
  const request = (name: string, limit = 50, deadlineMs = Infinity): void => {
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
    request,
    /** Requests pages named s1, s2 and so on, beginning at the number `from`. */
    requestMany: (count: number, from = 1, limit = 50) => {
      for (let i = from; i < from + count; i++) request(`s${i}`, limit);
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
  test('run in the order of their arrival, only a few at a time', async () => {
    const scans = createHarness();
    const names = Array.from({ length: 20 }, (_, i) => `s${i + 1}`);
    scans.requestMany(names.length);
    await scans.runReady();
    expect(scans.begun).toEqual(names.slice(0, MAX_IN_FLIGHT));
    for (let ended = 1; ended <= names.length; ended++) {
      await scans.endOne();
      expect(scans.begun).toEqual(names.slice(0, ended + MAX_IN_FLIGHT));
    }
    expect(scans.answers).toEqual(names.map((name) => `${name} page`));
  });

  test('are refused with OVERLOADED once the queue is full', async () => {
    const scans = createHarness();
    // The queue holds a cost of 40,000. A page costs its limit, here 50, plus 50.
    scans.requestMany(MAX_IN_FLIGHT + 400);
    await scans.runReady();
    expect(scans.answers).toEqual([]);
    scans.request('one more');
    await scans.runReady();
    expect(scans.answers).toEqual(['one more OVERLOADED']);
    expect(scans.begun).toHaveLength(MAX_IN_FLIGHT);
    await scans.endOne();
    scans.request('another');
    await scans.runReady();
    expect(scans.answers).toEqual(['one more OVERLOADED', 's1 page']);
  });

  test('count by their limit, so that large pages fill the queue sooner', async () => {
    const scans = createHarness();
    // 38 pages that cost 1,050 each leave room for a cost of 100.
    scans.requestMany(MAX_IN_FLIGHT + 38, /* from */ 1, /* limit */ 1_000);
    await scans.runReady();
    expect(scans.answers).toEqual([]);
    scans.request('large', 1_000);
    scans.request('small', 20);
    await scans.runReady();
    expect(scans.answers).toEqual(['large OVERLOADED']);
  });

  test('are refused without any work if their deadline passes while they wait', async () => {
    const scans = createHarness();
    scans.requestMany(MAX_IN_FLIGHT);
    scans.request('late', /* limit */ 50, scans.time.clock.monotonicMs() + 10);
    scans.request('later', /* limit */ 50, scans.time.clock.monotonicMs() + 1_000);
    await scans.time.advance(20);
    await scans.endOne();
    expect(scans.answers).toEqual(['s1 page', 'late TIMED_OUT']);
    expect(scans.begun.slice(MAX_IN_FLIGHT)).toEqual(['later']);
  });

  test('that wait when the replica stops are refused, and it waits for those in progress', async () => {
    const scans = createHarness();
    scans.requestMany(MAX_IN_FLIGHT + 2);
    let isStopped = false;
    void scans.queue.stop().then(() => (isStopped = true));
    await scans.runReady();
    expect(scans.answers).toEqual(['s9 UNAVAILABLE', 's10 UNAVAILABLE']);
    scans.request('too late');
    for (let i = 1; i < MAX_IN_FLIGHT; i++) await scans.endOne();
    expect(isStopped).toBe(false);
    await scans.endOne();
    expect(isStopped).toBe(true);
    expect(scans.begun).toHaveLength(MAX_IN_FLIGHT);
    expect(scans.answers).toContain('too late UNAVAILABLE');
  });
});
