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

function begin(minVersion: Uint8Array = NO_HORIZON, needsAgreement = false): ReadTally {
  const tally = new ReadTally(2, [0, 1, 2], minVersion, needsAgreement);
  tally.start();
  return tally;
}

function whole(tally: ReadTally, slot: number, record: Uint8Array, horizon?: Uint8Array): void {
  tally.onFound(slot, headerOf(record), record, horizon);
}

/** The steps until it has to wait or ends, such as `repair 1, wait`. */
function steps(tally: ReadTally): string {
  const step = tally.next();
  if (step.kind === 'ask') return `${step.part} ${step.slot}, ${steps(tally)}`;
  return step.kind === 'repair' ? `repair ${step.slot}, ${steps(tally)}` : step.kind;
}

describe('a read of three replicas that needs two', () => {
  /** Slot 0 has sent OLD, and slot 1 the header of NEW, whose record is being fetched. */
  function fetching(horizon?: Uint8Array): ReadTally {
    const tally = begin();
    whole(tally, 0, OLD);
    tally.onFound(1, headerOf(NEW), undefined, horizon);
    expect(steps(tally)).toBe('record 1, wait');
    return tally;
  }

  /** Slot 0 has sent NEW, and slot 1, which lacks it, is being repaired. */
  function repairing(): ReadTally {
    const tally = begin();
    whole(tally, 0, NEW);
    tally.onAbsent(1, undefined);
    expect(steps(tally)).toBe('repair 1, wait');
    return tally;
  }

  test.each([
    ['the same record, a higher horizon', NEW, at(6), at(6)],
    ['the same record, a lower horizon', NEW, at(4), at(5)],
    ['the same record, no horizon', NEW, undefined, at(5)],
    ['an older record', OLD, at(6), at(5)],
    ['a newer record', recordAt(30), undefined, NO_HORIZON],
  ])('repairs with the best horizon of its record: %s', (_, record, horizon, best) => {
    const tally = begin();
    whole(tally, 0, NEW, at(5));
    whole(tally, 1, record, horizon);
    expect(tally.recordHorizon).toEqual(best);
  });

  test('gives up its record for an older one that a horizon has kept', () => {
    const tally = begin();
    whole(tally, 0, NEW);
    whole(tally, 1, OLD, at(30));
    expect([tally.record, tally.recordHorizon]).toEqual([OLD, at(30)]);
  });

  test.each(['onFailed', 'onOverdue'] as const)('does without a holder after %s', (event) => {
    const tally = fetching(at(15));
    expect([tally.expected, tally.isRepairing]).toEqual([0b010, false]);
    tally[event](1);
    // The horizon of that replica would hide OLD.
    expect([tally.newest, tally.responseCount]).toEqual([OLD, 1]);
    expect([steps(tally), tally.expected]).toEqual(['header 2, wait', 0b100]);
  });

  test.each(['onFailed', 'onOverdue'] as const)(
    'goes on fetching after %s for another one',
    (event) => {
      const tally = fetching();
      tally[event](2);
      expect([steps(tally), tally.expected]).toEqual(['wait', 0b010]);
    },
  );

  test('counts on an overdue replica again once it has answered', () => {
    const tally = fetching();
    tally.onOverdue(1);
    whole(tally, 1, NEW);
    tally.onOverdue(0);
    whole(tally, 0, OLD);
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

  test('repairs another replica beside an overdue one, and still waits for that', () => {
    const tally = repairing();
    expect([tally.expected, tally.responseCount, tally.isRepairing]).toEqual([0b010, 1, true]);
    tally.onOverdue(1);
    expect([steps(tally), tally.expected]).toEqual(['repair 2, wait', 0b100]);
    tally.onRepairRefused(2);
    expect([steps(tally), tally.expected]).toEqual(['wait', 0]);
    tally.onRepairStored(1);
    expect([steps(tally), tally.repaired]).toEqual(['respond', 0b010]);
  });

  test('keeps its answer once that is chosen, whatever is reported later', () => {
    const tally = repairing();
    whole(tally, 2, recordAt(30), at(40));
    tally.onAbsent(2, at(40));
    tally.onFailed(0);
    tally.onRepairStored(1);
    expect([steps(tally), tally.record, tally.expected]).toEqual(['respond', NEW, 0]);
  });

  test.each([true, false])('does not count the repair of a replica that forgot (%s)', (isDone) => {
    const tally = repairing();
    if (isDone) tally.onRepairStored(1);
    tally.discard(1);
    expect([steps(tally), tally.repaired, tally.responseCount]).toEqual(['repair 2, wait', 0, 1]);
  });

  test.each([
    [20, NEW, false],
    [21, NEW, true],
    [20, undefined, false],
    [21, undefined, true],
  ])('lacks a minVersion of %i only if enough have answered below it', (ms, record, lacks) => {
    const tally = begin(at(ms));
    if (record) whole(tally, 0, record);
    else tally.onAbsent(0, at(20));
    expect(tally.lacksMinVersion).toBe(false);
    tally.onAbsent(1, undefined);
    expect(tally.lacksMinVersion).toBe(lacks);
  });

  test.each(['overdue', 'absent', 'found'])('without repairs, and a third one %s', (third) => {
    const tally = begin(NO_HORIZON, true);
    whole(tally, 0, NEW);
    tally.onFound(1, headerOf(OLD), undefined, undefined);
    expect(steps(tally)).toBe('header 2, wait');
    if (third === 'overdue') tally.onOverdue(2);
    else if (third === 'absent') tally.onAbsent(2, undefined);
    else tally.onFound(2, headerOf(NEW), undefined, undefined);
    expect(steps(tally)).toBe(third === 'found' ? 'respond' : 'differ');
  });
});

describe('a write', () => {
  test.each([
    ['recordStored', 'unknown'],
    ['recordRefused', 'none'],
  ] as const)('that a replica %s before it forgot has the outcome %s', (event, outcome) => {
    const tally = new WriteTally(1, 0b11);
    tally.recordSent(1);
    tally[event](1);
    tally.discard(1);
    expect([tally.verdict, tally.outcome, tally.responseCount]).toEqual(['missed', outcome, 0]);
  });

  test('keeps the answers of the replicas that did not forget', () => {
    const tally = new WriteTally(1, 0b11);
    for (const slot of [0, 1]) tally.recordStored(slot);
    tally.discard(1);
    expect(tally.responseCount).toBe(1);
  });
});

function asked(): PrepareTally {
  const tally = new PrepareTally(2);
  for (const slot of [0, 1, 2]) tally.recordSent(slot);
  return tally;
}

describe('a prepare', () => {
  test.each([
    ['the newest record', [OLD, NEW], [0, 0], NEW, NO_HORIZON],
    ['the newest record, whoever has it', [NEW, OLD], [5, 4], NEW, at(5)],
    ['a record beside an absence', [NEW, undefined], [4, 5], NEW, at(5)],
    ['nothing that a horizon has dropped', [NEW, undefined], [0, 20], undefined, at(20)],
    ['what a horizon has kept', [NEW, OLD], [19, 20], OLD, at(20)],
  ])('finds %s', (_, records, horizons, record, horizon) => {
    const tally = asked();
    tally.recordPromise(2, recordAt(99), at(98));
    tally.recordFailed(2);
    for (const [slot, ms] of horizons.entries()) {
      expect(tally.verdict).toBe('pending');
      tally.recordPromise(slot, records[slot], ms === 0 ? undefined : at(ms));
    }
    expect(tally).toMatchObject({ verdict: 'promised', record, horizon });
  });

  test('and an accept are missed if a majority is preempted, and name the highest version', () => {
    const accept = new AcceptTally(2, 0b111);
    for (const slot of [0, 1, 2]) accept.recordSent(slot);
    for (const tally of [asked(), accept]) {
      const verdicts = [7, 9, 8].map((ms, slot) => {
        tally.recordPreempted(slot, at(ms));
        return tally.verdict;
      });
      expect([verdicts, tally.preemptedBy]).toEqual([['pending', 'missed', 'missed'], at(9)]);
    }
  });
});
