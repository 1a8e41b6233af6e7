// What `atomic` on several keys and the steps of sagas send when they share a hot key, and what
// each call gets from a shared commit. The tests run on three simulated nodes, in virtual time.

import { describe, expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { compareVersions, type Version } from '../../../src/core/records/version.js';
import { DELETE, json, KvError, type Kv } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { around } from './interference.js';

const SHARED = { shareCommit: true };

/** Runs `play` with `count` connections. Returns how many commits and reads it has sent. */
function countRequests(count: number, play: (...clients: Kv<number>[]) => Promise<void>) {
  return withSimCluster(3, {}, async (sim) => {
    const clients: Kv<number>[] = [];
    while (clients.length < count) clients.push((await sim.connect()).withCodec(json<number>()));
    const sent = { commits: 0, reads: 0 };
    around(NodeCoordinator, 'execute', (execute, [operation]) => {
      if (operation.kind === 'commit') sent.commits++;
      if (operation.kind === 'get') sent.reads++;
      return execute(operation);
    });
    await play(...clients);
    return sent;
  });
}

const increment = (counts: (number | undefined)[]): number[] => counts.map((n = 0) => n + 1);

type Call = (kv: Kv<number>, id: string) => Promise<unknown>;
const sameKeys: Call = (kv) => kv.atomic(['hot', 'other'], increment);
const oneSharedKey: Call = (kv, id) => kv.atomic(['hot', id], increment, SHARED);
const saga: Call = (kv, id) =>
  kv.saga('s', [{ name: 'add', run: ({ tx }) => tx.update('hot', (n = 0) => n + 1) }]).run(id, 0);

test.each<[string, number, number, number, Call]>([
  // A snapshot reads each key twice.
  ['atomic on the same keys', 1, 1, 4, sameKeys],
  // A commit holds the hot key and 31 others.
  ['atomic with one shared key', 1, 4, 248, oneSharedKey],
  // Each run begins with a commit of its own. A step takes two keys besides the hot one.
  ['a saga', 1, 128, 856, saga],
  // With several connections, the counts depend on the conflicts, so the limits have a margin.
  ['atomic on the same keys', 4, 12, 48, sameKeys],
  ['atomic with one shared key', 4, 12, 750, oneSharedKey],
  ['a saga', 4, 140, 1_300, saga],
])(
  '120 calls of %s, with a connection count of %i, take at most %i commits and %i reads',
  async (_, connections, maxCommits, maxReads, call) => {
    const sent = await countRequests(connections, async (...clients) => {
      await Promise.all(upTo(120).map((n) => call(clients[n % connections]!, `${n}`)));
      expect(await clients[0]!.get('hot', { consistency: 'LINEARIZABLE' })).toBe(120);
    });
    expect(sent.commits).toBeLessThanOrEqual(maxCommits);
    // One read has checked the result.
    expect(sent.reads - 1).toBeLessThanOrEqual(maxReads);
  },
);

describe('calls of atomic on several keys that wait together', () => {
  test('report the stored version only for writes that no later call overwrites', async () => {
    const { commits } = await countRequests(1, async (kv) => {
      const untouched = await kv.put('c', 0);
      const [first, reader, deleter, late, last] = await Promise.all([
        kv.atomic(['a', 'b'], () => [1, 1], SHARED),
        kv.atomic(['a', 'c', 'absent'], (values) => values, SHARED),
        kv.atomic(['a'], () => [DELETE], SHARED),
        kv.atomic(['a', 'b'], (values) => values, SHARED),
        kv.atomic(['a'], increment, SHARED),
      ]);
      const stored = (await kv.getEntry('a'))?.version;
      expect(first.versions).toEqual([first.version, stored]);
      expect(reader).toMatchObject({ values: [1, 0, undefined], changed: false });
      expect(reader.versions).toEqual([first.version, untouched.version, undefined]);
      expect(late.versions).toEqual([undefined, stored]);
      expect(last).toMatchObject({ values: [1], version: stored });
      const [a, b, c] = [first.version, deleter.version, last.version] as Version[];
      expect([compareVersions(a!, b!), compareVersions(b!, c!)].map(Math.sign)).toEqual([-1, -1]);
    });
    expect(commits).toBe(1);
  });

  test('share no commit if they change different keys of the same list', async () => {
    const { commits } = await countRequests(1, async (kv) => {
      const [both] = await Promise.all([
        kv.atomic(['a', 'b'], increment),
        kv.atomic(['a', 'b'], ([a = 0, b]) => [a + 1, b]),
      ]);
      expect(both.versions).toEqual([both.version, both.version]);
    });
    expect(commits).toBe(2);
  });

  test('fill a commit with at most 1 MiB of values', async () => {
    const { commits } = await countRequests(1, async (numbers) => {
      const kv = numbers.withCodec(json<string>());
      const large = 'x'.repeat(400_000);
      await Promise.all(
        upTo(5).map((n) => kv.atomic(['hot', `${n}`], () => [`${n}`, large], SHARED)),
      );
    });
    expect(commits).toBe(3);
  });

  test('get their own exceptions, and a KvError shows the caller in its stack', async () => {
    const { commits } = await countRequests(1, async (kv) => {
      async function forgetsToReturn(): Promise<void> {
        await kv.atomic(['a', 'b'], () => [undefined, undefined]);
      }
      const [, error, last] = await Promise.all([
        kv.atomic(['a', 'b'], increment),
        forgetsToReturn().catch((thrown: unknown) => thrown),
        kv.atomic(['a', 'b'], increment),
      ]);
      expect(error).toBeInstanceOf(KvError);
      expect((error as KvError).stack).toContain('forgetsToReturn');
      expect(last.values).toEqual([2, 2]);
    });
    expect(commits).toBe(1);
  });
});

test.each<[string, (kv: Kv<number>, update: () => never) => Promise<unknown>]>([
  ['one key', (kv, update) => kv.atomic('a', update)],
  ['several keys', (kv, update) => kv.atomic(['a', 'b'], update)],
])('a callback of atomic on %s that throws null fails only its own call', async (_, atomic) => {
  await countRequests(1, async (kv) => {
    const throwing = atomic(kv, () => {
      // oxlint-disable-next-line typescript/only-throw-error
      throw null;
    }).catch((thrown: unknown) => ({ thrown }));
    expect(await kv.atomic('a', () => 1)).toMatchObject({ value: 1 });
    expect(await throwing).toEqual({ thrown: null });
  });
});
