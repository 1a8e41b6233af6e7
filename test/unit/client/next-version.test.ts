// Checks the rules of `nextVersion` against every combination of event, kind of write and state.
//
// `nextVersion` decides which version a write has after an event, such as a wait or an error. It
// returns `keep`, `keep-at-any-age` (nodes must no longer reject the version for its age), `renew`
// (a new version from the clock), or a specific version.
//
// In the state of a write, `isVersionExposed` means that a caller gave or saw the version, and
// `wasOnlyDelayed` that the version is too old because of a delay rather than a wrong clock.
// `belowLaterWrite` is a version just below that of a later write of the key, if there is one.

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

const BELOW_LATER_WRITE = { wallMs: 1, logical: 0, writerHi: 1, writerLo: 1 };
const CODES = Object.keys(ERROR_CODES) as ErrorCode[];
const EVENTS: VersionEvent[] = ['connected', 'waited-for-key', 'waited-for-permit', ...CODES];

/**
 * For each kind of write, the events after which its version may be too low or too high. `commit`
 * is a transaction's commit, and `linear` a LINEARIZABLE write of one key.
 */
const RISKY_EVENTS: Record<string, readonly VersionEvent[]> = {
  plain: ['connected', 'CLOCK_DRIFT', 'waited-for-key'],
  commit: ['connected', 'CLOCK_DRIFT', 'REFUSED'],
  linear: ['connected', 'CLOCK_DRIFT', 'REFUSED', 'OVERLOADED', 'waited-for-permit'],
};

interface Case extends VersionState {
  readonly event: VersionEvent;
  readonly mayNeedNewVersion: boolean;
}

/** The 16 values of `bits` are the combinations of four flags. */
const CASES = Object.entries(RISKY_EVENTS).flatMap(([kind, riskyEvents]) =>
  EVENTS.flatMap((event) =>
    Array.from({ length: 16 }, (_, bits): Case => ({
      event,
      mayNeedNewVersion: riskyEvents.includes(event),
      isLinearizable: kind !== 'plain',
      isLinearWrite: kind === 'linear',
      fresh: (bits & 1) > 0,
      isVersionExposed: (bits & 2) > 0,
      wasOnlyDelayed: (bits & 4) > 0,
      belowLaterWrite: (bits & 8) > 0 ? BELOW_LATER_WRITE : undefined,
    })),
  ),
);

const KEPT: NextVersion[] = ['keep', 'keep-at-any-age'];
const mayChange = (write: Case) =>
  write.mayNeedNewVersion && write.fresh && !write.isVersionExposed;
const isRejectedForDelay = ({ event, wasOnlyDelayed }: Case) =>
  wasOnlyDelayed && (event === 'CLOCK_DRIFT' || event === 'REFUSED');
const isOvertaken = (write: Case) =>
  write.event === 'CLOCK_DRIFT' && !write.isLinearizable && write.belowLaterWrite !== undefined;

describe('after every event and in every state,', () => {
  // Each rule has a filter for the cases to which it applies, and the results that it allows.
  test.each<[string, (write: Case) => boolean, NextVersion[]]>([
    ['a write that may have taken effect keeps its version', (write) => !write.fresh, KEPT],
    ['a version that a caller has seen is kept', (write) => write.isVersionExposed, KEPT],
    [
      'a version is kept if the event cannot have made it wrong',
      (write) => !write.mayNeedNewVersion,
      ['keep'],
    ],
    [
      'a plain write that is rejected for clock drift stays below a later write of its key',
      isOvertaken,
      [...KEPT, BELOW_LATER_WRITE],
    ],
    [
      'no other write derives its version from another',
      (write) => !isOvertaken(write),
      [...KEPT, 'renew'],
    ],
    [
      'the age limit is lifted for an unchanged version only if a delay made the version old',
      (write) => !isRejectedForDelay(write),
      ['keep', 'renew', BELOW_LATER_WRITE],
    ],
    [
      'a delayed write is not rejected for its age again',
      (write) => isRejectedForDelay(write) && (mayChange(write) || write.event === 'CLOCK_DRIFT'),
      ['keep-at-any-age'],
    ],
    [
      'a write whose version must not change keeps it after REFUSED',
      (write) => write.event === 'REFUSED' && !mayChange(write),
      ['keep'],
    ],
    [
      'any other version that may be wrong is replaced',
      (write) => mayChange(write) && !isRejectedForDelay(write),
      ['renew', BELOW_LATER_WRITE],
    ],
  ])('%s', (_, applies, allowed) => {
    const cases = CASES.filter(applies);
    expect(cases).not.toEqual([]);
    expect(cases.filter((write) => !allowed.includes(nextVersion(write.event, write)))).toEqual([]);
  });
});

/**
 * For each error code, adds 1 to a counter. The first attempt is applied but its response is lost
 * (`loss`), and the retry fails with the code. Returns the codes after which the counter is not 1.
 */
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

  test.each(LOSSES)('counts once, whatever the error (first attempt: $kind)', async (loss) => {
    expect(await findMiscounts(loss)).toEqual(new Set());
  });

  test.each(LOSSES)(
    'counts twice with the planted defect that every such write is fresh (first attempt: $kind)',
    async (loss) => {
      using _ = vi.spyOn(ClientOperation.prototype, 'fresh', 'get').mockImplementation(function (
        this: ClientOperation,
      ) {
        return this.isLinearWrite;
      });
      expect(await findMiscounts(loss)).toEqual(new Set(['CLOCK_DRIFT', 'OVERLOADED', 'REFUSED']));
    },
  );
});
