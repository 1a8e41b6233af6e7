// A `ReadTally` decides a read without I/O. It is told each response, and `next` returns a step:
// `ask` or `repair` a replica, `wait`, or one of four ends. Those are `respond`, `missed` (too few
// replicas), `stale` (all are below `minVersion`), and `differ` (the replicas disagree, and this
// read may not repair them). `start` asks the first replica for its record, and the others that are
// needed for their headers. The last argument of `onFound` and `onAbsent` is the replica's horizon.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { ReadTally, type ReadStep } from '../../../src/core/quorums/read-tally.js';
import { compareRecords, encodeRecord, headerOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const KEY = Buffer.from('k');
const NO_MIN_VERSION = new Uint8Array(0);

/** Every third version is a tombstone. */
function recordOf(version: number): Uint8Array {
  return encodeRecord(KEY, {
    version: { ...ZERO_VERSION, wallMs: version },
    tombstone: version % 3 === 0,
    value: Buffer.from(`v${version}`),
  });
}

interface Case {
  /** What each replica holds: a version, or 0 for nothing. */
  readonly held: readonly number[];
  readonly needed: number;
  readonly minVersion: number;
  /**
   * `failures` says for each answered call whether it fails. `answerOrder` selects the pending call
   * that is answered next. After `hedgeAt` answers, the oldest pending call becomes overdue.
   */
  readonly failures: readonly boolean[];
  readonly answerOrder: readonly number[];
  readonly hedgeAt: number;
}

const cases: fc.Arbitrary<Case> = fc.integer({ min: 1, max: 5 }).chain((replicas) =>
  fc.record({
    held: fc.array(fc.integer({ min: 0, max: 5 }), { minLength: replicas, maxLength: replicas }),
    needed: fc.integer({ min: 1, max: replicas }),
    minVersion: fc.oneof(fc.constant(0), fc.integer({ min: 1, max: 6 })),
    failures: fc.array(fc.boolean(), { maxLength: 8 }),
    answerOrder: fc.array(fc.nat(9), { maxLength: 20 }),
    hedgeAt: fc.integer({ min: -1, max: 4 }),
  }),
);

interface Ran {
  readonly end: 'respond' | 'missed' | 'stale';
  readonly record: Uint8Array | undefined;
  /** What the replicas hold at the end. */
  readonly held: readonly number[];
  /** Whether any call failed. */
  readonly failed: boolean;
}

/** Simulates the replicas and the network until the tally has decided. */
function run({ held, needed, minVersion, failures, answerOrder, hedgeAt }: Case): Ran {
  const disks = [...held];
  const order = [...disks.keys()];
  const min =
    minVersion === 0 ? NO_MIN_VERSION : encodeVersion({ ...ZERO_VERSION, wallMs: minVersion });
  const tally = new ReadTally(needed, order, min);
  const waiting: { slot: number; what: 'record' | 'header' | 'repair' }[] = [];
  let failed = false;
  let answers = 0;

  /** Sends the call that a step asks for. Returns false if the step is not a call. */
  const sendCall = (step: ReadStep): boolean => {
    if (step.kind === 'ask' || step.kind === 'repair') {
      const isRead = step.kind === 'ask';
      const busy = waiting.some(
        ({ slot, what }) => slot === step.slot && (what === 'repair') !== isRead,
      );
      expect(busy, 'no replica is asked for the same thing twice at once').toBe(false);
      waiting.push({ slot: step.slot, what: isRead ? step.part : 'repair' });
      return true;
    }
    return false;
  };

  tally.start();
  for (const [i, slot] of order.slice(0, needed).entries()) {
    waiting.push({ slot, what: i === 0 ? 'record' : 'header' });
  }
  for (;;) {
    if (answers === hedgeAt) {
      tally.onOverdue((waiting[0] as (typeof waiting)[number]).slot);
      let step = tally.next();
      while (sendCall(step)) step = tally.next();
      if (step.kind === 'respond')
        return { end: step.kind, record: tally.record, held: disks, failed };
    }
    expect(waiting.length, 'a read that is not decided waits for somebody').toBeGreaterThan(0);
    const nextIndex = (answerOrder[answers] ?? 0) % waiting.length;
    const { slot, what } = waiting.splice(nextIndex, 1)[0] as (typeof waiting)[number];
    const fails = failures[answers] === true;
    answers++;
    failed ||= fails;
    const onDisk = disks[slot] as number;
    if (what === 'repair') {
      if (fails) tally.onRepairRefused(slot);
      else {
        const given = tally.record as Uint8Array;
        if (onDisk === 0 || compareRecords(given, recordOf(onDisk)) > 0) {
          disks[slot] = [1, 2, 3, 4, 5].find((v) => compareRecords(recordOf(v), given) === 0) ?? 0;
        }
        tally.onRepairStored(slot);
      }
    } else if (fails) tally.onFailed(slot);
    else if (onDisk === 0) tally.onAbsent(slot, undefined);
    else {
      const record = recordOf(onDisk);
      tally.onFound(slot, headerOf(record), what === 'record' ? record : undefined, undefined);
    }
    for (;;) {
      const step = tally.next();
      if (sendCall(step)) continue;
      if (step.kind === 'respond' || step.kind === 'missed' || step.kind === 'stale') {
        return { end: step.kind, record: tally.record, held: disks, failed };
      }
      break;
    }
  }
}

function versionIn(record: Uint8Array | undefined): number {
  return record === undefined
    ? 0
    : ([1, 2, 3, 4, 5].find((v) => compareRecords(recordOf(v), record) === 0) as number);
}

test('a read returns at least the newest version that every quorum of its size must find', () => {
  fc.assert(
    fc.property(cases, (given) => {
      const { end, record } = run(given);
      if (end !== 'respond') return;
      const answered = versionIn(record);
      // If at least this many replicas hold a version, every read of `needed` replicas finds it.
      for (const version of given.held) {
        const holders = given.held.filter((one) => one >= version).length;
        if (holders > given.held.length - given.needed) {
          expect(answered).toBeGreaterThanOrEqual(version);
        }
      }
      expect(answered).toBeGreaterThanOrEqual(given.minVersion);
    }),
    { seed: 3, numRuns: 1_000 },
  );
});

test("a read's result is on as many disks as its level needs before it is returned", () => {
  fc.assert(
    fc.property(cases, (given) => {
      const { end, record, held } = run(given);
      if (end !== 'respond') return;
      const answered = versionIn(record);
      const onDisk = held.filter((version) => version >= answered).length;
      expect(onDisk).toBeGreaterThanOrEqual(given.needed);
    }),
    { seed: 4, numRuns: 1_000 },
  );
});

test('no replica is sent a record that none held, or an older one than it has', () => {
  fc.assert(
    fc.property(cases, (given) => {
      const { held } = run(given);
      for (const [slot, version] of held.entries()) {
        expect(version).toBeGreaterThanOrEqual(given.held[slot] as number);
        expect(given.held).toContain(version);
      }
    }),
    { seed: 5, numRuns: 1_000 },
  );
});

test('a read fails only if a replica failed, and is stale only if all replicas are', () => {
  fc.assert(
    fc.property(cases, (given) => {
      const { end, failed } = run(given);
      if (!failed) {
        const newest = Math.max(...given.held);
        expect(end).toBe(newest < given.minVersion ? 'stale' : 'respond');
      }
    }),
    { seed: 6, numRuns: 1_000 },
  );
});

test('an absent key satisfies a minVersion of zero', () => {
  const tally = new ReadTally(/* needed */ 1, /* slots */ [0], encodeVersion(ZERO_VERSION));
  tally.start();
  tally.onAbsent(0, undefined);
  expect(tally.next().kind).toBe('respond');
});

test('another replica is asked for the whole record only if the first one can no longer send it', () => {
  const tally = new ReadTally(/* needed */ 2, [0, 1, 2], NO_MIN_VERSION);
  tally.start();
  tally.onFailed(1);
  expect(tally.next()).toEqual({ kind: 'ask', slot: 2, part: 'header' });
  const other = new ReadTally(/* needed */ 2, [0, 1, 2], NO_MIN_VERSION);
  other.start();
  other.onFailed(0);
  expect(other.next()).toEqual({ kind: 'ask', slot: 2, part: 'record' });
});

describe('a read that may not repair replicas', () => {
  const horizon = encodeVersion({ ...ZERO_VERSION, wallMs: 10 });

  test('treats a tombstone below the horizon as absence, but not a record that expired before it', () => {
    const deleted = startLinearizableRead();
    deleted.onAbsent(0, horizon);
    deleted.onFound(1, headerOf(recordOf(3)), undefined, undefined);
    expect(deleted.next().kind).toBe('respond');
    const expired = encodeRecord(KEY, {
      version: { ...ZERO_VERSION, wallMs: 4 },
      tombstone: false,
      value: Buffer.from('v'),
      expiresAtMs: 8,
    });
    const tally = startLinearizableRead();
    tally.onAbsent(0, horizon);
    tally.onFound(1, headerOf(expired), undefined, undefined);
    expect(tally.next()).toMatchObject({ kind: 'ask', slot: 2 });
    tally.onFound(2, headerOf(expired), undefined, undefined);
    expect(tally.next().kind).toBe('differ');
  });

  test('does not return a record if its only holder has since lost data', () => {
    const tally = startLinearizableRead();
    tally.onFound(0, headerOf(recordOf(2)), recordOf(2), undefined);
    // The replica in slot 0 turns out to have lost data.
    tally.discard(0);
    tally.onFound(1, headerOf(recordOf(1)), undefined, undefined);
    expect(tally.next()).toMatchObject({ kind: 'ask', slot: 2 });
    tally.onFound(2, headerOf(recordOf(1)), undefined, undefined);
    expect(tally.next().kind).toBe('differ');
  });
});

/** Returns the started tally of a LINEARIZABLE read, which needs two of three replicas to agree. */
function startLinearizableRead(): ReadTally {
  const tally = new ReadTally(/* needed */ 2, [0, 1, 2], NO_MIN_VERSION, /* needsAgreement */ true);
  tally.start();
  return tally;
}
