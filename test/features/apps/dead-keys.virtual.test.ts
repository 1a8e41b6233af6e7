// Scans must pass deleted and expired keys, which still count toward the limit of a page. These
// tests check that the SDK enlarges its pages, so that few requests are needed.

import { expect, test } from 'vitest';
import { buildPatternPrefix } from '../../../src/client/patterns/pattern-context.js';
import type { Kv, ScanOptions } from '../../../src/index.js';
import { connectTo } from '../watch/sim-watcher.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';

type ListPageLimits = (work: () => Promise<unknown>) => Promise<number[]>;

/** `listPageLimits` runs `work`, and returns the limit of each scan request that it made. */
function withScanningClient(
  body: (kv: Kv<string>, listPageLimits: ListPageLimits) => Promise<void>,
): Promise<void> {
  return withSimCluster(3, { maxRequestMs: 600_000 }, async (sim) => {
    const limits: number[] = [];
    const kv = await connectTo(sim.world, 'scanner', (link, request, signal) => {
      if (request.kind === 'scan') limits.push(request.limit);
      return link.fetchPage(request, signal);
    });
    await body(kv, async (work) => {
      // Let the earlier writes finish, and their short TTLs expire.
      await sim.sleep(100);
      limits.length = 0;
      await work();
      return [...limits];
    });
  });
}

/**
 * Of 4,000 keys, only every third one from 2,000 to 2,899 is live. The others are deleted or
 * expired.
 */
const isLive = (n: number) => n >= 2_000 && n < 2_900 && n % 3 === 0;
const nameOf = (n: number) => String(n).padStart(5, '0');

test('a scan with a limit passes deleted and expired keys in at most one more request than without', () =>
  withScanningClient(async (kv, listPageLimits) => {
    await kv.batch(
      upTo(4_000).map((n) => {
        const key = nameOf(n);
        if (isLive(n)) return { type: 'put', key, value: 'v' };
        return n % 2 === 0 ? { type: 'delete', key } : { type: 'put', key, value: 'v', ttlMs: 1 };
      }),
    );
    const live = upTo(4_000).filter(isLive).map(nameOf);
    const unlimited = await listPageLimits(() => all(kv.scan()));
    const cases: ScanOptions[] = [
      { limit: 1 },
      { limit: 7, keysOnly: true },
      { limit: 1, reverse: true },
      { limit: 100, gte: nameOf(2_000) },
    ];
    for (const options of cases) {
      const wanted = (options.reverse ? live.toReversed() : live).slice(0, options.limit);
      const asked = await listPageLimits(async () => {
        expect((await all(kv.scan(options))).map(({ keyText }) => keyText)).toEqual(wanted);
      });
      expect(asked.length).toBeLessThanOrEqual(unlimited.length + 1);
    }
    // The first page asks for just the limit. The others keep to an explicit `pageSize`.
    const withPageSize = await listPageLimits(() => all(kv.scan({ limit: 1, pageSize: 500 })));
    expect(withPageSize).toEqual([1, 500, 500, 500, 500, 500]);
  }));

test('stats and a new worker pass the tombstones of finished jobs in few requests', () =>
  withScanningClient(async (kv, listPageLimits) => {
    const jobs = kv.namespace(`${buildPatternPrefix('queue', 'q')}job/`);
    // These tombstones sort before the key of any real job.
    await jobs.batch(upTo(11_000).map((n) => ({ type: 'delete', key: `00000000${nameOf(n)}` })));
    const queue = kv.queue<string>('q');
    await queue.add('last');
    // The page size doubles up to its maximum. The last request counts the dead letters.
    expect(await listPageLimits(() => queue.stats())).toEqual([
      1_000, 2_000, 4_000, 4_000, 4_000, 1_000,
    ]);
    const ofWorker = await listPageLimits(() => new Promise((resolve) => void queue.work(resolve)));
    expect(ofWorker.length).toBeLessThan(10);
  }));
