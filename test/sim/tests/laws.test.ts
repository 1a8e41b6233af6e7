// Tests the checker on small, made-up histories. Each test gives it histories that satisfy a law
// and histories that violate the law. The checker takes what clients saw (the history) and what the
// disks held (the evidence). Times are in ms, and versions are strings that sort like real ones.
//
// A law is a guarantee that the checker verifies, and each test's name begins with its law. The two
// numbers after an operation are the times of its call and its return. The status `unknown` means
// that a write may have taken effect, and `fail` that the client was told it had not.

import { describe, expect, test } from 'vitest';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Evidence, StoredRecord } from '../check/evidence.js';
import { checkLaterWrite } from '../check/later-writes.js';
import { checkLinearizable } from '../check/linearizable.js';
import { fromJsonLines, toJsonLines, type HistoryEntry } from '../clients/history.js';
import { judge } from '../run.js';
import { lawsOf, type Law } from '../check/laws.js';

const REPLICAS = [
  { node: 'n1', zone: 'z1' },
  { node: 'n2', zone: 'z2' },
  { node: 'n3', zone: 'z3' },
];

/** A successful operation of client `c1` on key `k` at QUORUM, unless `rest` says otherwise. */
function entry(
  op: HistoryEntry['op'],
  call: number,
  returned: number,
  rest: Partial<HistoryEntry> = {},
): HistoryEntry {
  const stamps = op === 'get' || rest.version === undefined ? {} : { stamps: [rest.version] };
  return {
    index: call,
    process: 'c1',
    op,
    key: 'k',
    level: 'QUORUM',
    zone: '',
    status: 'ok',
    callMs: call,
    returnMs: returned,
    call,
    return: returned,
    ...stamps,
    ...rest,
  };
}

/** A LINEARIZABLE operation on the key `lin/0`. */
function linearizableEntry(
  op: HistoryEntry['op'],
  call: number,
  returned: number,
  rest: Partial<HistoryEntry>,
): HistoryEntry {
  return entry(op, call, returned, { level: 'LINEARIZABLE', key: 'lin/0', ...rest });
}

/** A record of key `k` on a disk. Without a value, it is a tombstone. */
function stored(version: string, value: string | undefined, node = 'n1'): StoredRecord {
  const tombstone = value === undefined;
  return { node, key: 'k', version, digest: `of ${version}`, tombstone, value };
}

/**
 * All three replicas hold `held` at the end. `everStored` lists every record that reached a disk.
 */
function evidence(
  held: StoredRecord | undefined,
  everStored: readonly StoredRecord[],
  rest: Partial<Evidence> = {},
): Evidence {
  return {
    keys: ['k'],
    // The keys that LINEARIZABLE requests write.
    roundKeys: [],
    replicasOf: () => REPLICAS,
    stored: everStored,
    stampsOf: new Map(),
    settledMs: Infinity,
    // What each node holds at the end.
    copies: new Map(
      REPLICAS.map(({ node }) => [node, new Map(held === undefined ? [] : [['k', held]])]),
    ),
    // For each key, the highest version that tombstone GC has dropped.
    dropped: new Map(),
    behindHorizons: [],
    wrongTrees: [],
    everDamaged: new Set(),
    damaged: new Set(),
    // The versions that nodes took from their own clocks, in order.
    nodeStamps: [],
    // False if a clock was ever off by more than the allowed drift.
    clocksSane: true,
    startWallMs: 1_000,
    clockErrorMs: 5,
    // Whether a disk was emptied, or restored to an older state.
    forgot: false,
    ...rest,
  };
}

// Most histories put the value a at version 1, and then the value b at version 2.
const A = stored('1', 'a');
const B = stored('2', 'b');
const putA = entry('put', 1, 2, { value: 'a', version: '1' });
const putB = entry('put', 3, 4, { value: 'b', version: '2' });
const readA = (call: number, returned: number, rest: Partial<HistoryEntry> = {}) =>
  entry('get', call, returned, { value: 'a', version: '1', ...rest });
const readB = (call: number, returned: number, rest: Partial<HistoryEntry> = {}) =>
  entry('get', call, returned, { value: 'b', version: '2', ...rest });

function lawsBroken(history: readonly HistoryEntry[], seen: Evidence): Law[] {
  return lawsOf(judge(history, seen));
}

const stampAt = (wallMs: number) => formatVersion({ wallMs, logical: 0, writerHi: 1, writerLo: 1 });

describe('the checker', () => {
  test('finds no violation in a correct history', () => {
    const history = [
      putA,
      readA(2.1, 2.2),
      putB,
      readB(5, 6),
      entry('delete', 7, 8, { version: '3' }),
    ];
    const tombstone = stored('3', undefined);
    expect(judge(history, evidence(tombstone, [A, B, tombstone]))).toEqual([]);
  });

  test('no-lost-writes: a round may replace a future version on a minority with a later write', () => {
    const [future, normal] = [stampAt(9_000), stampAt(1_003)];
    const ahead = entry('put', 1, 2, { value: 'a', version: future, level: 'ONE' });
    const later = entry('put', 3, 4, { value: 'b', version: normal, process: 'c2' });
    const plain = stored(normal, 'b');
    const byRound = { ...plain, ballot: stampAt(9_001) };
    const seen = (held: StoredRecord | undefined, rest?: Partial<Evidence>) =>
      evidence(held, [stored(future, 'a'), held ?? byRound], { clocksSane: false, ...rest });
    expect(lawsBroken([ahead, later], seen(byRound))).toEqual([]);

    const earlier = entry('put', 0.1, 0.2, { value: 'b', version: normal });
    const losses = [
      lawsBroken([earlier, ahead], seen(byRound)),
      lawsBroken([{ ...ahead, level: 'QUORUM' }, later], seen(byRound)),
      lawsBroken([ahead, later], seen(byRound, { startWallMs: 9_000 })),
      lawsBroken([ahead, later], seen({ ...plain, ballot: stampAt(8_000) })),
      lawsBroken([ahead, later], seen(plain)),
      lawsBroken([ahead, { ...later, status: 'unknown' }], seen(undefined)),
    ];
    expect(losses).toEqual(losses.map(() => ['no-lost-writes']));
  });

  test('no-lost-writes: an acknowledged write must be on the disks at the end, or a newer write must', () => {
    expect(lawsBroken([putA], evidence(undefined, [A]))).toEqual(['no-lost-writes']);
    expect(lawsBroken([putA, putB], evidence(B, [A, B]))).toEqual([]);
    expect(lawsBroken([{ ...putA, status: 'unknown' }], evidence(undefined, []))).toEqual([]);
  });

  test('no-lost-writes: a round may store a tombstone for an absent key, but not over a value', () => {
    // `isAbsence` marks a tombstone that a round stored because it found no record.
    const absence = { ...stored('3', undefined), ballot: '4', isAbsence: true };
    const read = entry('get', 5, 6, { version: '3' });
    expect(lawsBroken([read], evidence(absence, [absence]))).toEqual([]);
    expect(lawsBroken([putA, read], evidence(absence, [A, absence]))).toEqual([
      'fresh-reads',
      'no-lost-writes',
    ]);
  });

  test('no-lost-writes: a dropped tombstone explains a missing write only if it was a delete', () => {
    const absence = { ...stored('3', undefined), ballot: '4', isAbsence: true };
    const dropped = new Map([['k', '4']]);
    expect(lawsBroken([putA], evidence(undefined, [A, absence], { dropped }))).toEqual([
      'no-lost-writes',
    ]);
    const history = [putA, entry('delete', 3, 4, { version: '2' })];
    const everStored = [A, stored('2', undefined), absence];
    expect(lawsBroken(history, evidence(undefined, everStored, { dropped }))).toEqual([]);
  });

  test('no-lost-writes: when a write is acknowledged, as many disks must hold it as its level requires', () => {
    // `holders` is the number of disks that had the write when it was acknowledged.
    expect(lawsBroken([{ ...putA, holders: 1 }], evidence(A, [A]))).toEqual(['no-lost-writes']);
    expect(lawsBroken([{ ...putA, holders: 1, level: 'ONE' }], evidence(A, [A]))).toEqual([]);
  });

  test('fresh-reads: a QUORUM read sees what was acknowledged before it began, and may miss what was not', () => {
    expect(lawsBroken([putA, putB, readA(5, 6)], evidence(B, [A, B]))).toEqual(['fresh-reads']);
    expect(lawsBroken([putA, putB, readA(3.5, 6)], evidence(B, [A, B]))).toEqual([]);
    const unknown = { ...putB, status: 'unknown' as const };
    expect(lawsBroken([putA, unknown, readA(5, 6)], evidence(B, [A, B]))).toEqual([]);
  });

  test("fresh-reads: a read is never older than another client's earlier read", () => {
    const unknown = { ...putB, status: 'unknown' as const };
    const other = { process: 'c2' };
    expect(
      lawsBroken([putA, unknown, readB(5, 6), readA(7, 8, other)], evidence(B, [A, B])),
    ).toEqual(['fresh-reads']);
    expect(
      lawsBroken([putA, unknown, readB(5, 8), readA(7, 9, other)], evidence(B, [A, B])),
    ).toEqual([]);
  });

  test('fresh-reads: a read must see a write if their levels overlap', () => {
    const one = { level: 'ONE' } as const;
    const all = { level: 'ALL' } as const;
    const seen = evidence(B, [A, B]);
    expect(lawsBroken([putA, putB, readA(5, 6, one)], seen)).toEqual([]);
    expect(lawsBroken([putA, { ...putB, ...all }, readA(5, 6, one)], seen)).toEqual([
      'fresh-reads',
    ]);
    expect(lawsBroken([putA, { ...putB, ...one }, readA(5, 6)], seen)).toEqual([]);
    expect(lawsBroken([putA, { ...putB, ...one }, readA(5, 6, all)], seen)).toEqual([
      'fresh-reads',
    ]);
    const local = { level: 'LOCAL_QUORUM', zone: 'z1' } as const;
    const elsewhere = { level: 'LOCAL_QUORUM', zone: 'z2' } as const;
    expect(lawsBroken([putA, { ...putB, ...local }, readA(5, 6, local)], seen)).toEqual([
      'fresh-reads',
    ]);
    expect(lawsBroken([putA, { ...putB, ...local }, readA(5, 6, elsewhere)], seen)).toEqual([]);
  });

  test('fresh-reads: a read must not return a version below its minVersion', () => {
    expect(
      lawsBroken([putA, readA(5, 6, { minVersion: '2', level: 'ONE' })], evidence(A, [A])),
    ).toEqual(['fresh-reads']);
  });

  test('fresh-reads: a scan that misses a key needs a deletion that explains it', () => {
    const scan = entry('scan', 5, 6, { key: '', range: { gte: '', lt: '' }, found: [] });
    expect(lawsBroken([putA, scan], evidence(A, [A]))).toEqual(['fresh-reads']);
    const deletion = entry('delete', 3, 9, { version: '2', status: 'unknown', stamps: ['2'] });
    expect(lawsBroken([putA, deletion, scan], evidence(A, [A, stored('2', undefined)]))).toEqual(
      [],
    );
    // A deletion that reached no disk explains nothing.
    expect(lawsBroken([putA, deletion, scan], evidence(A, [A]))).toEqual(['fresh-reads']);
    const found = [{ key: 'k', version: '1', value: 'a' }];
    expect(lawsBroken([putA, { ...scan, found }], evidence(A, [A]))).toEqual([]);
  });

  test('genuine-reads: every value that is read or stored must match an earlier write', () => {
    expect(lawsBroken([readA(1, 2)], evidence(undefined, []))).toEqual(['genuine-reads']);
    expect(lawsBroken([putA, readA(3, 4, { value: 'b' })], evidence(A, [A]))).toEqual([
      'genuine-reads',
    ]);
    const early = readA(0.1, 0.2, { process: 'c2' });
    expect(lawsBroken([early, putA], evidence(A, [A]))).toEqual(['genuine-reads']);
    expect(lawsBroken([putA], evidence(A, [A, B]))).toEqual(['genuine-reads']);
    const found = [{ key: 'k', version: '1', value: 'a' }];
    const outOfRange = entry('scan', 5, 6, { key: '', range: { gte: 'l', lt: '' }, found });
    expect(lawsBroken([putA, outOfRange], evidence(A, [A]))).toEqual(['genuine-reads']);
    // After a disk is lost, a rebuild may replace a record below the horizon with a tombstone of
    // the same version.
    const givenUp = [A, stored('1', undefined)];
    const dropped = new Map([['k', '1']]);
    expect(lawsBroken([putA], evidence(A, givenUp))).toEqual(['genuine-reads']);
    expect(lawsBroken([putA], evidence(A, givenUp, { dropped, forgot: true }))).toEqual([]);
  });

  test('equal-replicas: replicas are equal in the end, apart from keys that a disk has damaged', () => {
    const copies = new Map([
      ['n1', new Map([['k', A]])],
      ['n2', new Map([['k', A]])],
      ['n3', new Map<string, StoredRecord>()],
    ]);
    expect(lawsBroken([putA], evidence(A, [A], { copies }))).toEqual(['equal-replicas']);
    expect(lawsBroken([putA], evidence(A, [A], { copies, damaged: new Set(['k']) }))).toEqual([]);
    // n4 is not a replica of the key, so it must not hold a copy.
    const stray = new Map([...evidence(A, [A]).copies, ['n4', new Map([['k', A]])]]);
    expect(lawsBroken([putA], evidence(A, [A], { copies: stray }))).toEqual(['equal-replicas']);
  });

  test('unique-versions: a version is issued once, and exceeds the earlier versions of its node or client', () => {
    const again = entry('put', 3, 4, { value: 'a', version: '1' });
    expect(lawsBroken([putA, again], evidence(A, [A]))).toContain('unique-versions');
    const nodeStamps = [
      { node: 'n1', disk: 0, wallMs: 1, version: '5' },
      { node: 'n2', disk: 0, wallMs: 1, version: '4' },
      { node: 'n1', disk: 0, wallMs: 1, version: '5' },
    ];
    // A node may repeat a stamp only if it has a new disk.
    const onAnother = nodeStamps.map((stamp, at) => ({ ...stamp, disk: at }));
    expect(lawsBroken([putA], evidence(A, [A], { nodeStamps: onAnother }))).toEqual([]);
    expect(lawsBroken([putA], evidence(A, [A], { nodeStamps }))).toEqual(['unique-versions']);
    const first = { node: 'n1', disk: 0, wallMs: 5_000, version: stampAt(5_000) };
    const lower = { ...first, wallMs: 4_900, version: stampAt(4_900) };
    expect(lawsBroken([putA], evidence(A, [A], { nodeStamps: [first, lower] }))).toEqual([
      'unique-versions',
    ]);
    // A lower stamp is allowed if the wall clock was set back by seconds.
    const afterSetBack = [first, { ...lower, wallMs: 1_000 }];
    expect(lawsBroken([putA], evidence(A, [A], { nodeStamps: afterSetBack }))).toEqual([]);
    // If the wall clock has almost caught up again, the stamp must come from a reset.
    const reset = formatVersion({ wallMs: 4_900, logical: 0, writerHi: 2, writerLo: 2 });
    const afterStep = (setBackToMs: number, version: string) =>
      lawsBroken(
        [putA],
        evidence(A, [A], { nodeStamps: [first, { ...lower, setBackToMs, version }] }),
      );
    expect(afterStep(1_000, reset)).toEqual([]);
    expect(afterStep(1_000, lower.version)).toEqual(['unique-versions']);
    expect(afterStep(4_800, reset)).toEqual(['unique-versions']);
    // A client's stamp must exceed its own earlier stamps, unless a clock was far off.
    const low = entry('put', 5, 6, { value: 'c', version: '1.5' });
    const history = [putA, putB, low];
    const everStored = [A, B, stored('1.5', 'c')];
    expect(lawsBroken(history, evidence(B, everStored))).toEqual(['unique-versions']);
    expect(lawsBroken([putA, putB, { ...low, process: 'c2' }], evidence(B, everStored))).toEqual(
      [],
    );
    expect(lawsBroken(history, evidence(B, everStored, { clocksSane: false }))).toEqual([]);
  });

  test('retries-apply-once: a write is stored under one version, however often it was stamped', () => {
    const twice = { ...putA, version: '2', stamps: ['1', '2'] };
    expect(lawsBroken([twice], evidence(stored('2', 'a'), [A, stored('2', 'a')]))).toEqual([
      'retries-apply-once',
    ]);
    expect(lawsBroken([twice], evidence(stored('2', 'a'), [stored('2', 'a')]))).toEqual([]);
  });

  test('failures-have-no-effect: a write that failed with outcome none must be on no disk', () => {
    expect(lawsBroken([{ ...putA, status: 'fail' }], evidence(A, [A]))).toEqual([
      'failures-have-no-effect',
    ]);
    expect(lawsBroken([{ ...putA, status: 'fail' }], evidence(undefined, []))).toEqual([]);
  });

  test('linearizable: LINEARIZABLE operations have one order', () => {
    const level = { level: 'LINEARIZABLE' } as const;
    const history = [putA, putB, readB(5, 6), readB(7, 8)].map((one) => ({ ...one, ...level }));
    expect(lawsBroken(history, evidence(B, [A, B]))).toEqual([]);
    const stale = history.map((one) =>
      one.index === 7 ? { ...one, value: 'a', version: '1' } : one,
    );
    expect(lawsBroken(stale, evidence(B, [A, B]))).toContain('linearizable');
  });

  test('linearizable: the verdict is undecided if the search reaches its limit of states', () => {
    const twice = [
      linearizableEntry('put', 1, 4, { value: 'a' }),
      linearizableEntry('put', 2, 3, { value: 'b' }),
    ];
    const history = [
      ...twice,
      linearizableEntry('get', 5, 6, { value: 'a' }),
      linearizableEntry('get', 7, 8, { value: 'b' }),
    ];
    const laws = (maxStates?: number): string[] => lawsOf(checkLinearizable(history, maxStates));
    expect(laws(1)).toEqual(['undecided']);
    expect(laws()).toEqual(['linearizable']);
  });

  test('linearizable: an expired value must not reappear, and a failed compare-and-set counts as a read', () => {
    const put = linearizableEntry('put', 1, 2, { value: 'a', version: '1', ttlMs: 100 });
    const laws = (...more: HistoryEntry[]): Law[] =>
      lawsBroken([put, ...more], evidence(undefined, []));
    const gone = linearizableEntry('get', 5, 6, { version: '2' });
    const there = (call: number): HistoryEntry =>
      linearizableEntry('get', call, call + 1, { value: 'a', version: '1' });
    expect(laws(there(3), gone)).toEqual([]);
    expect(laws(gone, there(7))).toEqual(['linearizable']);
    const failedCas = (call: number, foundValue: string): HistoryEntry =>
      linearizableEntry('cas', call, call + 1, {
        value: 'c',
        expected: 'x',
        swapped: false,
        version: '1',
        found: [{ key: 'lin/0', value: foundValue, version: '1' }],
      });
    expect(laws(failedCas(3, 'a'), gone)).toEqual([]);
    expect(laws(gone, failedCas(7, 'a'))).toEqual(['linearizable']);
    expect(laws(failedCas(3, 'b'))).toEqual(['linearizable']);
  });

  test('monotonic-reads: QUORUM reads of a key that rounds write never return an older version', () => {
    const seen = evidence(undefined, [], { roundKeys: ['lin/0'] });
    const read = (at: number, version: string): HistoryEntry =>
      entry('get', at, at + 1, { key: 'lin/0', value: `v${version}`, version });
    const put = linearizableEntry('put', 1, 2, { value: 'v2', version: '2' });
    expect(lawsBroken([put, read(3, '2'), read(5, '3'), read(7, '3')], seen)).toEqual([]);
    expect(lawsBroken([put, read(3, '1')], seen)).toEqual(['monotonic-reads']);
    expect(lawsBroken([read(3, '3'), read(5, '2')], seen)).toEqual(['monotonic-reads']);
    expect(lawsBroken([read(3, '3'), { ...read(5, '2'), level: 'ONE' }], seen)).toEqual([]);
    const scan = entry('scan', 5, 6, {
      key: '',
      range: { gte: 'lin/', lt: '' },
      found: [{ key: 'lin/0', version: '2', value: 'v2' }],
    });
    expect(lawsBroken([read(3, '3'), scan], seen)).toEqual(['monotonic-reads']);
    // A read may find no record at all only if tombstone GC has dropped a newer one.
    const gone = entry('get', 5, 6, { key: 'lin/0', version: '' });
    expect(
      lawsBroken([read(3, '3'), gone], { ...seen, dropped: new Map([['lin/0', '4']]) }),
    ).toEqual([]);
    expect(lawsBroken([read(3, '3'), gone], seen)).toEqual(['monotonic-reads']);
  });

  test('expiry: a value is read until it expires and not afterwards, within the error of the clocks', () => {
    // The value is stamped at 10 ms and expires at 30 ms. Clocks may be off by 5 ms.
    const version = formatVersion({ wallMs: 1_010, logical: 0, writerHi: 0, writerLo: 0 });
    const put = entry('put', 1, 2, { value: 'a', version, ttlMs: 20 });
    const held = { ...stored(version, 'a'), expiresAtMs: 1_030 };
    const seen = evidence(held, [held]);
    const found = (call: number, returned: number) =>
      entry('get', call, returned, { value: 'a', version });
    const gone = (call: number, returned: number) => entry('get', call, returned, { version });
    // So a get that begins before 35 ms may find the value, and one that returns at 25 ms or later
    // may miss it. The run began at the wall time 1,000.
    expect(lawsBroken([put, found(3, 34), gone(35, 36)], seen)).toEqual([]);
    expect(lawsBroken([put, found(34, 60), gone(24, 25)], seen)).toEqual([]);
    expect(lawsBroken([put, found(35, 36)], seen)).toEqual(['expiry']);
    expect(lawsBroken([put, gone(23, 24)], seen)).toEqual(['expiry']);
    const scan = (call: number, returned: number) =>
      entry('scan', call, returned, { key: '', range: { gte: '', lt: '' }, found: [] });
    expect(lawsBroken([put, scan(24, 25)], seen)).toEqual([]);
    expect(lawsBroken([put, scan(23, 24)], seen)).toEqual(['fresh-reads']);
  });

  test("expiry: a stored record's expiry time must be its stamp plus the TTL", () => {
    const version = formatVersion({ wallMs: 1_010, logical: 0, writerHi: 0, writerLo: 0 });
    const put = entry('put', 1, 2, { value: 'a', version, ttlMs: 20 });
    const later = { ...stored(version, 'a'), expiresAtMs: 1_031 };
    const never = stored(version, 'a');
    expect(lawsBroken([put], evidence(later, [later]))).toEqual(['expiry']);
    expect(lawsBroken([put], evidence(never, [never]))).toEqual(['expiry']);
  });

  test('later-write-wins: the second write must be stored, with a version above all those of the first', () => {
    const written = { key: 'k', value: 'second', version: '5' };
    const brokenBy = (...found: (typeof written)[]) =>
      lawsOf(checkLaterWrite({ namespace: '', earlier: 'commit', later: 'put', written, found }));
    expect(brokenBy(written, { key: 'other', value: 'first', version: '4' })).toEqual([]);
    expect(brokenBy(written, { key: 'other', value: 'first', version: '6' })).toEqual([
      'later-write-wins',
    ]);
    expect(brokenBy({ key: 'k', value: 'first', version: '6' })).toEqual(['later-write-wins']);
    expect(brokenBy()).toEqual(['later-write-wins']);
  });

  test('can read back a history that was written as JSON lines', () => {
    const history = [
      putA,
      readA(2.1, 2.2),
      { ...putB, status: 'unknown' as const, code: 'TIMED_OUT' as const },
    ];
    expect(fromJsonLines(toJsonLines(history))).toEqual(history);
  });
});
