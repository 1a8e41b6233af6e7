// A short `npm run chaos`: load and all kinds of faults on real nodes, and all laws that clients
// can check.
//
// A law is a guarantee that the checker verifies on the history of all operations. Keys under
// `lin/` get LINEARIZABLE requests, and keys under `key/` plain ones.
import { beforeAll, describe, expect, test } from 'vitest';
import { chaos, type ChaosResult } from '../chaos/chaos.js';
import { evidenceOf } from '../chaos/evidence.js';
import { startLocalCluster } from '../chaos/local-cluster.js';
import { lawsOf, type Law } from '../../sim/check/laws.js';
import type { HistoryEntry } from '../../sim/clients/history.js';
import { judge } from '../../sim/run.js';

const MEMBERS = ['1', '2', '3'].map((n) => ({ id: `n${n}`, zone: `z${n}` }));

let result: ChaosResult;

beforeAll(async () => {
  const chaosOptions = {
    seed: 1,
    // A low target, because on a slow machine killed nodes take long to start, and few operations
    // fit between faults.
    operations: 600,
    rounds: 2,
    // Operations without faults, because the tests of the checker need writes that succeeded and
    // were read.
    calmOperations: 1_000,
    clients: 16,
    thinkMs: 5,
    faultMs: 300,
    gapMs: 300,
    // A promise that was made with a fast clock can block a key until real time has caught up. So a
    // larger skew would block keys for the rest of the test.
    maxSkewMs: 2_000,
    keys: { epochOperations: 500, hotKeys: 2, coolKeys: 6 },
    withinMs: 150_000,
  };
  await using cluster = await startLocalCluster(chaosOptions);
  result = await chaos(chaosOptions, cluster, new AbortController().signal, () => {});
}, 300_000);

describe('three real nodes that are killed, paused, cut off, slowed down and given wrong clocks', () => {
  test('keep every law', () => {
    const { violations, problems } = result;
    expect({ violations, problems }).toEqual({ violations: [], problems: [] });
  });

  test('meet every kind of fault, and have both successful and unknown outcomes at each level', () => {
    const { history, faults } = result;
    expect([...faults].filter(([, count]) => count === 0)).toEqual([]);
    for (const level of ['QUORUM', 'LINEARIZABLE']) {
      for (const status of ['ok', 'unknown']) {
        const some = history.filter((entry) => entry.level === level && entry.status === status);
        expect(some.length, `${level} ${status}`).toBeGreaterThan(0);
      }
    }
  });
});

describe('with one planted error in the same history, the checker fails if', () => {
  test('a LINEARIZABLE write is lost after it was read', () => {
    const { write } = findOverwrittenRead('lin/');
    expect(lawsBroken(result.history.filter((entry) => entry !== write))).toContain('linearizable');
  });

  test('a LINEARIZABLE read returns a value that was overwritten before it began, or written after it ended', () => {
    const { write, last, read } = findOverwrittenRead('lin/');
    expect(
      lawsBroken(historyWithReplaced(last, { ...last, value: write.value as string })),
    ).toContain('linearizable');
    expect(
      lawsBroken(historyWithReplaced(read, { ...read, value: last.value as string })),
    ).toContain('linearizable');
  });

  test('a compare-and-set that took effect reports that it did not', () => {
    const read = new Set(result.history.filter(({ op }) => op === 'get').map(({ value }) => value));
    // A read that found nothing does not prove that a certain delete took effect.
    read.delete(undefined);
    const cas = result.history.find(({ swapped, value }) => swapped === true && read.has(value));
    const lie = { ...(cas as HistoryEntry), swapped: false };
    expect(lawsBroken(historyWithReplaced(cas as HistoryEntry, lie))).toContain('linearizable');
  });

  test('a QUORUM read returns an older version', () => {
    const { write, last } = findOverwrittenRead('key/');
    const { value, version } = write;
    const stale = { ...last, value: value as string, version: version as string };
    expect(lawsBroken(historyWithReplaced(last, stale))).toContain('fresh-reads');
  });

  test('a write is read although it had failed without effect', () => {
    const { write } = findOverwrittenRead('key/');
    expect(lawsBroken(historyWithReplaced(write, { ...write, status: 'fail' }))).toContain(
      'failures-have-no-effect',
    );
  });
});

function lawsBroken(history: readonly HistoryEntry[]): Law[] {
  return lawsOf(judge(history, evidenceOf(history, MEMBERS)));
}

function historyWithReplaced(entry: HistoryEntry, other: HistoryEntry): HistoryEntry[] {
  return result.history.map((one) => (one === entry ? other : one));
}

interface OverwrittenRead {
  /** A write that was read, and then overwritten. */
  readonly write: HistoryEntry;
  readonly read: HistoryEntry;
  /** The last read of the key. Its value was written after `read` had ended. */
  readonly last: HistoryEntry;
}

/** Searches the keys with this prefix, starting with the key that has the fewest operations. */
function findOverwrittenRead(prefix: string): OverwrittenRead {
  const byKey = new Map<string, HistoryEntry[]>();
  for (const entry of result.history) {
    if (!entry.key.startsWith(prefix) || entry.status !== 'ok') continue;
    byKey.set(entry.key, [...(byKey.get(entry.key) ?? []), entry]);
  }
  for (const entries of [...byKey.values()].sort((a, b) => a.length - b.length)) {
    const pair = overwrittenReadIn(entries);
    if (pair !== undefined) return pair;
  }
  throw new Error(`no key of ${prefix} was written and read twice`);
}

function overwrittenReadIn(entries: readonly HistoryEntry[]): OverwrittenRead | undefined {
  const last = entries.at(-1) as HistoryEntry;
  const writes = entries.filter(({ op, swapped }) => op === 'put' || swapped === true);
  const newest = writes.find(({ value }) => value === last.value);
  if (newest === undefined || last.value === undefined) return undefined;
  for (const write of writes) {
    const read = entries.find(
      ({ op, value }) => op === 'get' && value !== undefined && value === write.value,
    );
    if (read !== undefined && read.return < newest.call && write.return < newest.call) {
      return { write, read, last };
    }
  }
  return undefined;
}
