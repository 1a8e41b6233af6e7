// Single steps of the tallies that count responses for reads, writes and Paxos phases. Replicas are
// named by their slots, 0 to 2, and a value such as 0b010 is a set of slots.
//
// A read ends with `respond`, `missed` (too few replicas), or `differ` (the replicas disagree, and
// the read may not repair them). `expected` is the set of slots with a call in flight that is not
// overdue. The last argument of `onFound` and `onAbsent` is the replica's horizon. The highest
// horizon rules out records at or below it from replicas with a lower one. `discard` reports that a
// replica has lost data.

import { describe, expect, test } from 'vitest';
import { AcceptTally, PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { ReadTally } from '../../../src/core/quorums/read-tally.js';
import { WriteTally } from '../../../src/core/quorums/write-tally.js';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import { encodeRecord, headerOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';

const at = (wallMs: number): Uint8Array => encodeVersion({ ...ZERO_VERSION, wallMs });

function recordAt(wallMs: number): Uint8Array {
  const version = { ...ZERO_VERSION, wallMs };
  return encodeRecord(Buffer.from('k'), { version, tombstone: false, value: Buffer.from('v') });
}

const [OLD, NEW] = [recordAt(10), recordAt(20)];

/**
 * Starts a read that needs two of three replicas. It asks slot 0 for the record, and slot 1 for the
 * header.
 */
function begin(minVersion: Uint8Array = NO_HORIZON, needsAgreement = false): ReadTally {
  const tally = new ReadTally(2, [0, 1, 2], minVersion, needsAgreement);
  tally.start();
  return tally;
}

/** Reports that the replica has sent this whole record. */
function reportRecord(
  tally: ReadTally,
  slot: number,
  record: Uint8Array,
  horizon?: Uint8Array,
): void {
  tally.onFound(slot, headerOf(record), record, horizon);
}

/**
 * Returns the tally's next steps until it has to wait or ends, such as `repair 1, wait`.
 * `record 1` and `header 1` ask slot 1 for that part.
 */
function steps(tally: ReadTally): string {
  const step = tally.next();
  if (step.kind === 'ask') return `${step.part} ${step.slot}, ${steps(tally)}`;
  return step.kind === 'repair' ? `repair ${step.slot}, ${steps(tally)}` : step.kind;
}

describe('a read of three replicas that needs two', () => {
  /** Slot 0 has sent OLD, and slot 1 the header of NEW, whose record is being fetched. */
  function fetching(horizon?: Uint8Array): ReadTally {
    const tally = begin();
    reportRecord(tally, 0, OLD);
    tally.onFound(1, headerOf(NEW), undefined, horizon);
    expect(steps(tally)).toBe('record 1, wait');
    return tally;
  }

  /** Slot 0 has sent NEW, and slot 1, which lacks it, is being repaired. */
  function repairing(): ReadTally {
    const tally = begin();
    reportRecord(tally, 0, NEW);
    tally.onAbsent(1, undefined);
    expect(steps(tally)).toBe('repair 1, wait');
    return tally;
  }

  test.each([
    [
      'takes a higher horizon that comes with the same record',
      { record: NEW, horizon: at(6), best: at(6) },
    ],
    [
      'ignores a lower horizon that comes with the same record',
      { record: NEW, horizon: at(4), best: at(5) },
    ],
    [
      'keeps the horizon if the same record comes without one',
      { record: NEW, horizon: undefined, best: at(5) },
    ],
    ['ignores the horizon of an older record', { record: OLD, horizon: at(6), best: at(5) }],
    [
      'drops the horizon for a newer record without one',
      { record: recordAt(30), horizon: undefined, best: NO_HORIZON },
    ],
  ])('that has a record under a horizon %s', (_, { record, horizon, best }) => {
    const tally = begin();
    reportRecord(tally, 0, NEW, at(5));
    reportRecord(tally, 1, record, horizon);
    expect(tally.recordHorizon).toEqual(best);
  });

  test("prefers an older record if that record's horizon rules out the newer one", () => {
    const tally = begin();
    reportRecord(tally, 0, NEW);
    reportRecord(tally, 1, OLD, at(30));
    expect([tally.record, tally.recordHorizon]).toEqual([OLD, at(30)]);
  });

  test.each(['onFailed', 'onOverdue'] as const)(
    'stops counting the replica that it fetches from after %s',
    (event) => {
      const tally = fetching(at(15));
      expect([tally.expected, tally.isRepairing]).toEqual([0b010, false]);
      tally[event](1);
      // The horizon of that replica would hide OLD.
      expect([tally.newest, tally.responseCount]).toEqual([OLD, 1]);
      expect([steps(tally), tally.expected]).toEqual(['header 2, wait', 0b100]);
    },
  );

  test.each(['onFailed', 'onOverdue'] as const)(
    'keeps fetching the record after %s for another replica',
    (event) => {
      const tally = fetching();
      tally[event](2);
      expect([steps(tally), tally.expected]).toEqual(['wait', 0b010]);
    },
  );

  test('expects an overdue replica again once it has answered', () => {
    const tally = fetching();
    tally.onOverdue(1);
    reportRecord(tally, 1, NEW);
    tally.onOverdue(0);
    reportRecord(tally, 0, OLD);
    expect([steps(tally), tally.expected]).toEqual(['repair 0, wait', 0b001]);
  });

  test('waits for overdue replicas if it has no others, and asks once for a whole record', () => {
    const tally = begin();
    tally.onOverdue(0);
    tally.onOverdue(1);
    expect(steps(tally)).toBe('record 2, wait');
    tally.onFailed(0);
    expect(steps(tally)).toBe('wait');
    tally.onFailed(1);
    expect(steps(tally)).toBe('missed');

    const wide = new ReadTally(2, [0, 1, 2, 3], NO_HORIZON);
    wide.start();
    wide.onFailed(0);
    wide.onFailed(1);
    expect(steps(wide)).toBe('record 2, header 3, wait');
  });

  test('repairs another replica if a repair is overdue, and still accepts the overdue repair', () => {
    const tally = repairing();
    expect([tally.expected, tally.responseCount, tally.isRepairing]).toEqual([0b010, 1, true]);
    tally.onOverdue(1);
    expect([steps(tally), tally.expected]).toEqual(['repair 2, wait', 0b100]);
    tally.onRepairRefused(2);
    expect([steps(tally), tally.expected]).toEqual(['wait', 0]);
    tally.onRepairStored(1);
    expect([steps(tally), tally.repaired]).toEqual(['respond', 0b010]);
  });

  test('keeps its result once that is chosen, whatever is reported later', () => {
    const tally = repairing();
    reportRecord(tally, 2, recordAt(30), at(40));
    tally.onAbsent(2, at(40));
    tally.onFailed(0);
    tally.onRepairStored(1);
    expect([steps(tally), tally.record, tally.expected]).toEqual(['respond', NEW, 0]);
  });

  test.each([true, false])(
    'does not count the repair of a replica that has lost data (repair finished: %s)',
    (isDone) => {
      const tally = repairing();
      if (isDone) tally.onRepairStored(1);
      tally.discard(1);
      expect([steps(tally), tally.repaired, tally.responseCount]).toEqual(['repair 2, wait', 0, 1]);
    },
  );

  test.each([
    [
      "reaches a minVersion that equals its record's version",
      { minVersionMs: 20, record: NEW, lacks: false },
    ],
    [
      "lacks a minVersion above its record's version",
      { minVersionMs: 21, record: NEW, lacks: true },
    ],
    [
      'reaches a minVersion that equals the horizon of an absent key',
      { minVersionMs: 20, record: undefined, lacks: false },
    ],
    [
      'lacks a minVersion above the horizon of an absent key',
      { minVersionMs: 21, record: undefined, lacks: true },
    ],
  ])('%s once two replicas have answered', (_, { minVersionMs, record, lacks }) => {
    const tally = begin(at(minVersionMs));
    if (record) reportRecord(tally, 0, record);
    else tally.onAbsent(0, at(20));
    expect(tally.lacksMinVersion).toBe(false);
    tally.onAbsent(1, undefined);
    expect(tally.lacksMinVersion).toBe(lacks);
  });

  test.each(['overdue', 'absent', 'found'])(
    'at LINEARIZABLE responds only if a third replica confirms the newest record (third: %s)',
    (third) => {
      const tally = begin(NO_HORIZON, true);
      reportRecord(tally, 0, NEW);
      tally.onFound(1, headerOf(OLD), undefined, undefined);
      expect(steps(tally)).toBe('header 2, wait');
      if (third === 'overdue') tally.onOverdue(2);
      else if (third === 'absent') tally.onAbsent(2, undefined);
      else tally.onFound(2, headerOf(NEW), undefined, undefined);
      expect(steps(tally)).toBe(third === 'found' ? 'respond' : 'differ');
    },
  );
});

describe('a write', () => {
  test.each([
    [
      'has an unknown outcome if a replica stored it and then lost data',
      { event: 'recordStored', outcome: 'unknown' },
    ],
    [
      'has no effect if a replica refused it and then lost data',
      { event: 'recordRefused', outcome: 'none' },
    ],
  ] as const)('%s', (_, { event, outcome }) => {
    const tally = new WriteTally(/* needed */ 1, /* counted slots */ 0b11);
    tally.recordSent(1);
    tally[event](1);
    tally.discard(1);
    expect([tally.verdict, tally.outcome, tally.responseCount]).toEqual(['missed', outcome, 0]);
  });

  test('keeps the answers of the replicas that have not lost data', () => {
    const tally = new WriteTally(/* needed */ 1, /* counted slots */ 0b11);
    for (const slot of [0, 1]) tally.recordStored(slot);
    tally.discard(1);
    expect(tally.responseCount).toBe(1);
  });
});

/** Returns a prepare that needs two promises, and has been sent to three replicas. */
function startPrepare(): PrepareTally {
  const tally = new PrepareTally(2);
  for (const slot of [0, 1, 2]) tally.recordSent(slot);
  return tally;
}

describe('a prepare', () => {
  test.each([
    [
      'the newest record in the second promise',
      { records: [OLD, NEW], horizons: [0, 0], record: NEW, horizon: NO_HORIZON },
    ],
    [
      'the newest record in the first promise',
      { records: [NEW, OLD], horizons: [5, 4], record: NEW, horizon: at(5) },
    ],
    [
      'a record that only one replica has',
      { records: [NEW, undefined], horizons: [4, 5], record: NEW, horizon: at(5) },
    ],
    [
      'no record that a horizon has dropped',
      { records: [NEW, undefined], horizons: [0, 20], record: undefined, horizon: at(20) },
    ],
    [
      'an older record if its horizon rules out the newer one',
      { records: [NEW, OLD], horizons: [19, 20], record: OLD, horizon: at(20) },
    ],
  ])('finds %s', (_, { records, horizons, record, horizon }) => {
    const tally = startPrepare();
    // The promise of slot 2 must not count, because that replica then fails.
    tally.recordPromise(2, recordAt(99), at(98));
    tally.recordFailed(2);
    // A horizon of 0 stands for none.
    for (const [slot, ms] of horizons.entries()) {
      expect(tally.verdict).toBe('pending');
      tally.recordPromise(slot, records[slot], ms === 0 ? undefined : at(ms));
    }
    expect(tally).toMatchObject({ verdict: 'promised', record, horizon });
  });

  test('fails like an accept if a majority is preempted, and both report the highest ballot', () => {
    const accept = new AcceptTally(/* needed */ 2, 0b111);
    for (const slot of [0, 1, 2]) accept.recordSent(slot);
    for (const tally of [startPrepare(), accept]) {
      const verdicts = [7, 9, 8].map((ms, slot) => {
        tally.recordPreempted(slot, at(ms));
        return tally.verdict;
      });
      expect([verdicts, tally.preemptedBy]).toEqual([['pending', 'missed', 'missed'], at(9)]);
    }
  });
});
