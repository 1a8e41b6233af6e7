// `withSimCluster(n, ...)` runs n simulated nodes in virtual time. `sim.until` waits for a
// condition, and returns how many ms that took. A `WatchRecorder` consumes a watch in the
// background. Its `lines` are the events as text: `reset` (the watch starts over with all existing
// keys), `KEY=VALUE`, or `KEY=gone`.
import { expect, test } from 'vitest';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { WatchRecorder } from './watch-recorder.js';

test.each([1, 3, 6])('on %i nodes, a watch that asks for it reports each expiry once', (nodes) =>
  withSimCluster(nodes, {}, async (sim) => {
    const kv = (await sim.connect()).namespace('online/');
    const { version, expiresAtMs } = await kv.put('left', '1', { ttlMs: 2_000 });
    const watches = [{ expiry: true }, { expiry: true, keysOnly: true }, {}].map(
      (options) => new WatchRecorder(kv.watch(options)),
    );
    for (const key of ['renewed', 'kept', 'deleted']) await kv.put(key, '1', { ttlMs: 2_000 });
    await sim.sleep(1_000);
    await kv.put('renewed', '1', { ttlMs: 60_000 });
    await kv.put('kept', '1');
    await kv.delete('deleted');
    const untilMs = sim.wallMs + 3_000;
    await sim.until(() => watches.every(({ resolvedMs }) => resolvedMs > untilMs));
    const expired = [{ keyText: 'left', version, expiresAtMs }];
    expect(
      watches.map(({ changes }) => changes.filter(({ type }) => type === 'expire')),
    ).toMatchObject([expired, expired, []]);
  }),
);

test('a slow consumer gets no expiry event for a key that was renewed in time', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const watch = kv.watch({ expiry: true });
    // Start the watch, and then read nothing while the key is renewed every second.
    await watch[Symbol.asyncIterator]().next();
    for (let i = 0; i < 8; i++) {
      await sim.sleep(1_000);
      await kv.put('a', `${i}`, { ttlMs: 2_000 });
    }
    const seen = new WatchRecorder(watch);
    const tookMs = await sim.until(() => seen.lines.includes('a=gone'));
    // The first value was already fetched. The last one expires 2 s after its put.
    expect(seen.lines).toEqual(['a=0', 'a=7', 'a=gone']);
    expect(tookMs).toBeGreaterThan(1_950);
    expect(tookMs).toBeLessThan(5_000);
  }));
