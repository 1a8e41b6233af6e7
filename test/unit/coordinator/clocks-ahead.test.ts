// Recovery from clocks that were ahead. They leave versions in the future, which must neither block
// nor override later writes. Three nodes have real replicas. Methods take the index of the
// coordinator, 0 to 2.
//
// The nodes 0 to 2 have the ids n1 to n3. `cluster.id()` returns a new version from a correct
// clock. `cluster.put` and `cluster.get` are LINEARIZABLE, and NO_BYTES means that the put has no
// condition. `cluster.put` and `cluster.plain` send writes that are not fresh, which a key refuses
// if it cannot rule out that they are retries. A response has a `code` if it failed, and a
// `shadowingHeader` if the write was shadowed.

import { describe, expect, test } from 'vitest';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { RESULT_CODES, MAX_DEDUP_ENTRIES } from '../../../src/core/paxos/dedup-table.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  type Version,
} from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import { getOf, NO_BYTES, putOf } from './fixture.js';
import { Cluster, KEY, recordFor, valueOf } from './rounds-cluster.js';

const HOUR_MS = 3_600_000;

/**
 * Returns a cluster whose clocks were an hour ahead while `meanwhile` ran, and are correct again.
 */
async function startAfterSkew(meanwhile: (cluster: Cluster) => Promise<unknown>): Promise<Cluster> {
  const cluster = await Cluster.start();
  for (const clock of cluster.clocks) clock.skewMs = HOUR_MS;
  await meanwhile(cluster);
  for (const clock of cluster.clocks) clock.skewMs = 0;
  return cluster;
}

/** Returns a client's version from a clock that is an hour ahead. */
function versionAhead(cluster: Cluster): Version {
  const id = cluster.id();
  return { ...id, wallMs: id.wallMs + HOUR_MS };
}

/**
 * Sends the first attempt of a plain write, which is fresh. `cluster.plain` sends a write that may
 * be a retry.
 */
function putFresh(cluster: Cluster, node: number, value: string, id = cluster.id()) {
  return cluster.run(node, putOf('k', recordFor(value, id), { fresh: true }));
}

function versionIn(answer: NodeResponse): Version {
  return readVersion(answer.version as Uint8Array, 0);
}

describe('a key that was written while all clocks were ahead', () => {
  test.each([
    ['a plain write', (cluster: Cluster) => cluster.plain(0, 'wrong', versionAhead(cluster))],
    [
      'a LINEARIZABLE write',
      (cluster: Cluster) => cluster.put(0, 'wrong', NO_BYTES, versionAhead(cluster)),
    ],
    [
      'a delete',
      (cluster: Cluster) => {
        const tombstone = { version: versionAhead(cluster), tombstone: true, value: NO_BYTES };
        return cluster.run(0, putOf('k', encodeRecord(KEY, tombstone)));
      },
    ],
  ])(
    'by %s accepts new writes at once, each with a higher version than the last',
    async (_, meanwhile) => {
      const cluster = await startAfterSkew(meanwhile);
      let last = versionAhead(cluster);
      for (const [node, value] of ['a', 'b', 'c', 'd'].entries()) {
        const isPlain = node % 2 === 0;
        const answer = isPlain
          ? await putFresh(cluster, node % 3, value)
          : await cluster.run(
              node % 3,
              putOf('k', recordFor(value, cluster.id()), { fresh: true, level: 'LINEARIZABLE' }),
            );
        expect(answer.code).toBeUndefined();
        expect(answer.shadowingHeader).toBeUndefined();
        expect(compareVersions(versionIn(answer), last)).toBeGreaterThan(0);
        last = versionIn(answer);
        expect(await cluster.get((node + 1) % 3)).toBe(value);
      }
      // The versions stay in the same millisecond, whose logical counter has room for 65,536 writes.
      expect(last.wallMs - cluster.time.clock.wallMs()).toBeLessThanOrEqual(HOUR_MS + 1);
    },
  );

  test('accepts more writes than its deduplication table holds', async () => {
    const cluster = await startAfterSkew((one) => one.plain(0, 'wrong', versionAhead(one)));
    for (let i = 0; i < MAX_DEDUP_ENTRIES + 10; i++) {
      const level = i % 4 === 0 ? 'QUORUM' : 'LINEARIZABLE';
      const terms = { fresh: true, level, deadlineMs: 60_000 } as const;
      const answer = await cluster.run(i % 3, putOf('k', recordFor(`${i}`, cluster.id()), terms));
      expect(answer).toMatchObject({ code: undefined, shadowingHeader: undefined });
    }
  });

  test('applies a write once, whichever of its attempts is answered', async () => {
    const cluster = await startAfterSkew((one) => one.plain(0, 'wrong', versionAhead(one)));
    const id = cluster.id();
    const first = await putFresh(cluster, 0, 'a', id);
    expect(versionIn(await cluster.plain(1, 'a', id))).toEqual(versionIn(first));
    await putFresh(cluster, 2, 'b');
    const late = await cluster.plain(1, 'a', id);
    expect(late.shadowingHeader).toBeDefined();
    expect(await cluster.get(0)).toBe('b');
  });

  test('refuses a write that may be a retry, and accepts the same write if it is fresh', async () => {
    const cluster = await startAfterSkew((one) => one.plain(0, 'wrong', versionAhead(one)));
    const id = cluster.id();
    expect((await cluster.plain(1, 'a', id)).code).toBe('REFUSED');
    expect(await cluster.get(2)).toBe('wrong');
    expect(await putFresh(cluster, 0, 'a', id)).toMatchObject({
      code: undefined,
      shadowingHeader: undefined,
    });
    expect(await cluster.get(2)).toBe('a');
  });

  test('accepts writes at once, also if the clocks were only a little ahead', async () => {
    const cluster = await Cluster.start();
    // Just beyond the tolerated drift of 500 ms.
    for (const clock of cluster.clocks) clock.skewMs = 900;
    const id = cluster.id();
    await cluster.plain(0, 'wrong', { ...id, wallMs: id.wallMs + 900 });
    for (const clock of cluster.clocks) clock.skewMs = 0;
    expect((await putFresh(cluster, 1, 'a')).shadowingHeader).toBeUndefined();
    expect(await cluster.get(2)).toBe('a');
  });

  test('never applies a write that was shadowed, even after the deduplication table has evicted it', async () => {
    const cluster = await startAfterSkew((one) => one.plain(0, 'wrong', versionAhead(one)));
    const late = cluster.id();
    await putFresh(cluster, 0, 'first');
    expect((await cluster.plain(1, 'a', late)).shadowingHeader).toBeDefined();
    for (let i = 0; i < 2 * MAX_DEDUP_ENTRIES; i++) {
      expect((await putFresh(cluster, i % 3, 'later')).shadowingHeader).toBeUndefined();
    }
    expect((await putFresh(cluster, 0, 'a', late)).shadowingHeader).toBeDefined();
    expect(await cluster.get(2)).toBe('later');
  });

  test.each([
    ['a plain write', 0],
    ['more LINEARIZABLE writes than its deduplication table holds', 2 * MAX_DEDUP_ENTRIES],
  ])('by %s accepts concurrent writes of a hundred clients', async (_name, linearizableWrites) => {
    const cluster = await startAfterSkew(async (one) => {
      await one.plain(0, 'wrong', versionAhead(one));
      for (let i = 0; i < linearizableWrites; i++)
        await one.put(0, 'wrong', NO_BYTES, versionAhead(one));
    });
    const terms = { fresh: true, level: 'LINEARIZABLE', deadlineMs: 60_000 } as const;
    const writes = Array.from({ length: 100 }, (_, i) =>
      putOf('k', recordFor(`${i}`, cluster.id()), terms),
    );
    for (const [i, write] of writes.entries()) cluster.begin(i % 3, write);
    await cluster.time.until(() => writes.every(({ answers }) => answers.length > 0), 60_000);
    const results = writes.flatMap(({ answers }) => answers);
    expect(results.filter(({ result }) => result !== RESULT_CODES.applied)).toEqual([]);
  });

  test('never applies a request after its outcome was asked for', async () => {
    const cluster = await startAfterSkew((one) => one.plain(0, 'wrong', versionAhead(one)));
    const id = cluster.id();
    expect((await cluster.outcome(1, id)).code).toBe('REFUSED');
    const fresh = { fresh: true, level: 'LINEARIZABLE' } as const;
    const answer = await cluster.run(0, putOf('k', recordFor('a', id), fresh));
    expect(answer).toMatchObject({ code: 'REFUSED', outcome: 'none' });
    expect(await cluster.get(2)).toBe('wrong');
  });

  test('accepts writes if one clock was always right, and one replica had missed the key', async () => {
    const cluster = await Cluster.start();
    const [first, second] = cluster.clocks;
    for (const clock of [first, second]) if (clock !== undefined) clock.skewMs = HOUR_MS;
    cluster.cut.add('n3');
    await cluster.plain(0, 'wrong', versionAhead(cluster));
    for (const clock of cluster.clocks) clock.skewMs = 0;
    cluster.cut.clear();
    expect((await putFresh(cluster, 2, 'a')).shadowingHeader).toBeUndefined();
    expect(await cluster.get(1)).toBe('a');
    expect((await cluster.put(1, 'b')).code).toBe('REFUSED');
    const fresh = { fresh: true, level: 'LINEARIZABLE' } as const;
    const { result } = await cluster.run(0, putOf('k', recordFor('b', cluster.id()), fresh));
    expect(result).toBe(RESULT_CODES.applied);
  });

  test('does not shadow later writes if only one replica has it', async () => {
    const cluster = await Cluster.start();
    for (const clock of cluster.clocks) clock.skewMs = HOUR_MS;
    for (const node of ['n2', 'n3']) cluster.cut.add(node);
    await cluster.run(0, putOf('k', recordFor('wrong', versionAhead(cluster)), { level: 'ONE' }));
    for (const clock of cluster.clocks) clock.skewMs = 0;
    cluster.cut.clear();
    for (const node of [0, 1, 2]) {
      expect(await putFresh(cluster, node, `${node}`)).toMatchObject({ code: undefined });
      expect(valueOf((await cluster.run(0, getOf('k', {}))).record)).toBe(`${node}`);
    }
  });

  test('accepts fresh writes if its horizon is in the future, even if it has no record', async () => {
    const cluster = await Cluster.start();
    const horizon = encodeVersion(versionAhead(cluster));
    // Agreeing on a horizon takes three steps, and each replica has reached a different one.
    const states = [
      { promised: horizon, sealed: horizon, committed: horizon },
      { promised: horizon, sealed: horizon, committed: NO_HORIZON },
      { promised: horizon, sealed: NO_HORIZON, committed: NO_HORIZON },
    ];
    for (const [node, state] of states.entries()) {
      const adopted = cluster.replicas[node]?.horizons.adopt(
        partitionOf(hashKey(KEY, false)),
        state,
      );
      await cluster.time.runReady();
      await adopted;
    }
    for (const [node, value] of ['a', 'b', 'c'].entries()) {
      expect(await putFresh(cluster, node, value)).toMatchObject({
        code: undefined,
        shadowingHeader: undefined,
      });
      expect(await cluster.get(node)).toBe(value);
    }
    // This write is not fresh, so it could be a retry from before the horizon.
    expect((await cluster.plain(0, 'd')).code).toBe('REFUSED');
  });
});
