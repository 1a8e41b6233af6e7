// `recordAt(n)` builds a record whose version has the time n. `keyStateOf(stored, winner)`
// describes a committed write: `winner` has replaced `stored`. An epoch's `position` counts the
// changes that it has recorded. `keepRecording` and `recordForWatch` both return the current epoch,
// and start one if needed, but only the second marks the buffer as watched.

import { describe, expect, test } from 'vitest';
import { allPartitions, emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import { headerOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import type { Epoch } from '../../../src/core/watch/epoch.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { at, keyStateOf, KEY, KEY_HASH, PAXOS_FIELDS, recordAt } from './commit-fixtures.js';

const MINUTE_MS = 60_000;
const WRITE = [keyStateOf(undefined, recordAt(9))];

/**
 * Starts a buffer. Through `disk`, a test sets the state of the replica: its health, the partitions
 * that it serves, and the outcome of the batch in flight (`reported`). `callbacks` logs the calls
 * of `onChange` and `onWatched`.
 */
function createBuffer(horizon: Uint8Array = NO_HORIZON) {
  const time = createVirtualTime();
  const disk = { isHealthy: true, served: allPartitions(), reported: Promise.resolve() };
  const buffer = new ChangeBuffer({ clock: time.clock, random: seededRandom(1) });
  buffer.start({
    isHealthy: () => disk.isHealthy,
    servedPartitions: () => disk.served,
    horizonOf: () => horizon,
    whenReported: () => disk.reported,
  });
  const callbacks: string[] = [];
  buffer.bytes = 1_000;
  buffer.onChange = () => void callbacks.push('change');
  buffer.onWatched = () => void callbacks.push('watched');
  return { buffer, time, disk, callbacks };
}

describe('the change buffer', () => {
  test('records nothing until it is needed, but its listeners get every commit', () => {
    const { buffer, callbacks } = createBuffer();
    const heard: unknown[] = [];
    buffer.listeners.add((winners) => heard.push(winners));
    buffer.onWritten(WRITE);
    expect([buffer.epoch, callbacks, heard]).toEqual([undefined, [], [WRITE]]);
  });

  test('does not start recording while the replica is unhealthy', () => {
    const { buffer, disk, callbacks } = createBuffer();
    disk.isHealthy = false;
    expect([buffer.keepRecording(), buffer.recordForWatch(), callbacks]).toEqual([
      undefined,
      undefined,
      [],
    ]);
  });

  test('calls onChange for a write, a repair and the end of its epoch', () => {
    const { buffer, callbacks } = createBuffer();
    const epoch = buffer.keepRecording();
    buffer.onWritten([]);
    buffer.onWritten(WRITE);
    buffer.onRepaired(KEY, KEY_HASH, undefined);
    buffer.endEpoch();
    // The empty batch is no change. The write and the repair are recorded, and the end is not.
    expect([epoch?.position, buffer.epoch, callbacks.length]).toEqual([2, undefined, 3]);
  });

  test('leaves out partitions that the replica does not serve yet', () => {
    const { buffer, disk } = createBuffer();
    const epoch = buffer.keepRecording();
    disk.served = emptyPartitionSet();
    buffer.onWritten(WRITE);
    expect(epoch?.position).toBe(0);
  });

  test('counts as watched for a minute after the last watch call', async () => {
    const { buffer, time, callbacks } = createBuffer();
    const epoch = buffer.keepRecording();
    expect(buffer.watchedEpoch).toBeUndefined();
    buffer.recordForWatch();
    buffer.recordForWatch();
    await time.advance(MINUTE_MS - 1);
    expect(buffer.watchedEpoch).toBe(epoch);
    await time.advance(1);
    expect([buffer.watchedEpoch, callbacks]).toEqual([undefined, ['watched']]);
  });

  test('keeps recording for an hour after it was last needed', async () => {
    const { buffer, time } = createBuffer();
    const epoch = buffer.keepRecording();
    await time.advance(60 * MINUTE_MS);
    buffer.onWritten(WRITE);
    expect(buffer.epoch).toBe(epoch);
    await time.advance(1);
    buffer.onWritten(WRITE);
    expect(buffer.epoch).toBeUndefined();
  });

  test.each([
    { isSynced: true, outcome: 'records a comparison once the batch in flight is synced' },
    { isSynced: false, outcome: 'ignores a comparison if the batch in flight fails' },
  ])('$outcome', async ({ isSynced }) => {
    const { buffer, disk } = createBuffer();
    const epoch = buffer.keepRecording() as Epoch;
    const theirs = { epoch: 'ab', position: 7 };
    disk.reported = isSynced ? Promise.resolve() : Promise.reject(new Error('the disk failed'));
    // An anti-entropy comparison has shown that this replica has all that n2 had at `theirs`.
    const compared = buffer.recordComparison(epoch, 'n2', /* startedAtMs */ 0, theirs);
    buffer.onWritten(WRITE);
    await compared;
    // The write moves this buffer to position 1. Only a watch that has reached it may resume on
    // n2.
    const positions = [0, 1].map((reached) => epoch.comparisons.findResumePosition('n2', reached));
    expect(positions).toEqual([undefined, isSynced ? theirs : undefined]);
  });
});

/** The record that a Paxos round stores at time 9, for a key that last changed at `changedMs`. */
const paxosRecord = (changedMs: number, tombstone = false) =>
  recordAt(9, { ...PAXOS_FIELDS, changed: at(changedMs), tombstone });

// A Paxos round rewrites a key's record even if it changes nothing, so `changed` tells when the
// value last changed. The buffer skips a round's record if it is sure that the record is no change.
describe('with a horizon at time 5,', () => {
  const changedAt3 = recordAt(8, { ...PAXOS_FIELDS, changed: at(3) });

  test.each([
    {
      rule: 'a plain delete at the horizon is recorded',
      stored: undefined,
      winner: recordAt(5, { tombstone: true }),
      entries: 1,
    },
    {
      rule: 'a plain write with an unchanged version is recorded',
      stored: recordAt(3),
      winner: recordAt(3, { expiresAtMs: 9 }),
      entries: 1,
    },
    {
      rule: "a round's value at the horizon is recorded",
      stored: undefined,
      winner: paxosRecord(5),
      entries: 1,
    },
    {
      rule: "a round's tombstone at the horizon is skipped for an absent key",
      stored: undefined,
      winner: paxosRecord(5, /* tombstone */ true),
      entries: 0,
    },
    {
      rule: "a round's tombstone without a change time is skipped for a deleted key",
      stored: recordAt(2, { tombstone: true }),
      winner: paxosRecord(0, /* tombstone */ true),
      entries: 0,
    },
    {
      rule: "a round's tombstone is recorded if it replaces a value",
      stored: recordAt(2),
      winner: paxosRecord(5, /* tombstone */ true),
      entries: 1,
    },
    {
      // A key that was absent all along has the change time 0, or exactly the horizon.
      rule: "a round's tombstone is recorded if it may be a delete that the replica missed",
      stored: undefined,
      winner: paxosRecord(4, /* tombstone */ true),
      entries: 1,
    },
    {
      rule: 'a value that a round only repeats is skipped',
      stored: changedAt3,
      winner: paxosRecord(3),
      entries: 0,
    },
    {
      rule: 'a value that a round changes is recorded',
      stored: changedAt3,
      winner: paxosRecord(4),
      entries: 1,
    },
    {
      rule: "a round's value is recorded if only the old record's header is known",
      stored: headerOf(changedAt3),
      winner: paxosRecord(0),
      entries: 1,
    },
  ])('$rule', ({ stored, winner, entries }) => {
    const { buffer } = createBuffer(encodeVersion(at(5)));
    const epoch = buffer.keepRecording();
    buffer.onWritten([keyStateOf(stored, winner)]);
    expect(epoch?.position).toBe(entries);
  });
});
