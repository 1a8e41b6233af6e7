import { describe, expect, test, vi } from 'vitest';
import {
  nextVersion,
  type NextVersion,
  type VersionEvent,
  type VersionState,
} from '../../../src/client/requests/next-version.js';
import { ClientOperation } from '../../../src/client/requests/operation.js';
import { ERROR_CODES, type ErrorCode } from '../../../src/core/errors.js';
import { FakeCluster, type Behavior } from './fake-cluster.js';
import { runUntilSettled } from './run-until.js';

const BELOW = { wallMs: 1, logical: 0, writerHi: 1, writerLo: 1 };
const CODES = Object.keys(ERROR_CODES) as ErrorCode[];
const EVENTS: VersionEvent[] = ['connected', 'waited-for-key', 'waited-for-permit', ...CODES];

/** For each kind of write, the events after which its version may be too low or too high. */
const DOUBTS: Record<string, readonly VersionEvent[]> = {
  plain: ['connected', 'CLOCK_DRIFT', 'waited-for-key'],
  commit: ['connected', 'CLOCK_DRIFT', 'REFUSED'],
  linear: ['connected', 'CLOCK_DRIFT', 'REFUSED', 'OVERLOADED', 'waited-for-permit'],
};

interface Case extends VersionState {
  readonly event: VersionEvent;
  readonly isInDoubt: boolean;
}

const CASES = Object.entries(DOUBTS).flatMap(([kind, doubts]) =>
  EVENTS.flatMap((event) =>
    Array.from({ length: 16 }, (_, bits): Case => ({
      event,
      isInDoubt: doubts.includes(event),
      isLinearizable: kind !== 'plain',
      isLinearWrite: kind === 'linear',
      fresh: (bits & 1) > 0,
      isVersionExposed: (bits & 2) > 0,
      wasOnlyDelayed: (bits & 4) > 0,
      belowLaterWrite: (bits & 8) > 0 ? BELOW : undefined,
    })),
  ),
);

const KEPT: NextVersion[] = ['keep', 'keep-at-any-age'];
const mayChange = (write: Case) => write.isInDoubt && write.fresh && !write.isVersionExposed;
const isRejectedForDelay = ({ event, wasOnlyDelayed }: Case) =>
  wasOnlyDelayed && (event === 'CLOCK_DRIFT' || event === 'REFUSED');
const isOvertaken = (write: Case) =>
  write.event === 'CLOCK_DRIFT' && !write.isLinearizable && write.belowLaterWrite !== undefined;

describe('after every event and in every state', () => {
  test.each<[string, (write: Case) => boolean, NextVersion[]]>([
    ['a write that may have taken effect keeps its version', (write) => !write.fresh, KEPT],
    ['a version that a caller has seen is kept', (write) => write.isVersionExposed, KEPT],
    ['nothing changes without a reason', (write) => !write.isInDoubt, ['keep']],
    ['a plain write stays below a later one', isOvertaken, [...KEPT, BELOW]],
    [
      'no other write derives its version from another',
      (write) => !isOvertaken(write),
      [...KEPT, 'renew'],
    ],
    [
      'only a delay excuses an old version',
      (write) => !isRejectedForDelay(write),
      ['keep', 'renew', BELOW],
    ],
    [
      'a delayed write is not rejected for its age again',
      (write) => isRejectedForDelay(write) && (mayChange(write) || write.event === 'CLOCK_DRIFT'),
      ['keep-at-any-age'],
    ],
    [
      'a write that cannot change is not retried after REFUSED',
      (write) => write.event === 'REFUSED' && !mayChange(write),
      ['keep'],
    ],
    [
      'any other doubtful version is replaced',
      (write) => mayChange(write) && !isRejectedForDelay(write),
      ['renew', BELOW],
    ],
  ])('%s', (_, applies, allowed) => {
    const cases = CASES.filter(applies);
    expect(cases).not.toEqual([]);
    expect(cases.filter((write) => !allowed.includes(nextVersion(write.event, write)))).toEqual([]);
  });
});

/** Returns the errors after which the counter is not 1. */
async function findMiscounts(loss: Behavior): Promise<Set<ErrorCode>> {
  const miscounts = new Set<ErrorCode>();
  for (const code of CODES) {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('k');
    cluster.script = [loss, { kind: 'refuse', code, outcome: 'none' }];
    await runUntilSettled(cluster, counter.add(1));
    expect(cluster.script).toEqual([]);
    if ((await runUntilSettled(cluster, counter.get())) !== 1) miscounts.add(code);
  }
  return miscounts;
}

describe('an increment that takes effect without a response, and whose retry is rejected', () => {
  const LOSSES: Behavior[] = [
    { kind: 'hang', stores: true },
    { kind: 'refuse', code: 'UNAVAILABLE', outcome: 'unknown', stores: true },
  ];

  test.each(LOSSES)('counts once after any error: $kind', async (loss) => {
    expect(await findMiscounts(loss)).toEqual(new Set());
  });

  test.each(LOSSES)('is seen to count twice if the rule ignores outcomes: $kind', async (loss) => {
    using _ = vi.spyOn(ClientOperation.prototype, 'fresh', 'get').mockImplementation(function (
      this: ClientOperation,
    ) {
      return this.isLinearWrite;
    });
    expect(await findMiscounts(loss)).toEqual(new Set(['CLOCK_DRIFT', 'OVERLOADED', 'REFUSED']));
  });
});
