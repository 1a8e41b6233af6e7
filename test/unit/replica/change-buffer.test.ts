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

function bufferOn(horizon: Uint8Array = NO_HORIZON) {
  const time = createVirtualTime();
  const disk = { isHealthy: true, served: allPartitions(), reported: Promise.resolve() };
  const buffer = new ChangeBuffer({ clock: time.clock, random: seededRandom(1) });
  buffer.start({
    isHealthy: () => disk.isHealthy,
    servedPartitions: () => disk.served,
    horizonOf: () => horizon,
    whenReported: () => disk.reported,
  });
  const told: string[] = [];
  buffer.bytes = 1_000;
  buffer.onChange = () => void told.push('change');
  buffer.onWatched = () => void told.push('watched');
  return { buffer, time, disk, told };
}

describe('the change buffer', () => {
  test('is empty until it is needed, but listeners get every commit', () => {
    const { buffer, told } = bufferOn();
    const heard: unknown[] = [];
    buffer.listeners.add((winners) => heard.push(winners));
    buffer.onWritten(WRITE);
    expect([buffer.epoch, told, heard]).toEqual([undefined, [], [WRITE]]);
  });

  test('is not filled by a replica that does not know its disk', () => {
    const { buffer, disk, told } = bufferOn();
    disk.isHealthy = false;
    expect([buffer.keepRecording(), buffer.recordForWatch(), told]).toEqual([
      undefined,
      undefined,
      [],
    ]);
  });

  test('tells of writes, repairs and its end', () => {
    const { buffer, told } = bufferOn();
    const epoch = buffer.keepRecording();
    buffer.onWritten([]);
    buffer.onWritten(WRITE);
    buffer.onRepaired(KEY, KEY_HASH, undefined);
    buffer.endEpoch();
    expect([epoch?.position, buffer.epoch, told.length]).toEqual([2, undefined, 3]);
  });

  test('leaves out partitions that the replica does not serve yet', () => {
    const { buffer, disk } = bufferOn();
    const epoch = buffer.keepRecording();
    disk.served = emptyPartitionSet();
    buffer.onWritten(WRITE);
    expect(epoch?.position).toBe(0);
  });

  test('counts as watched for a minute after a watcher came', async () => {
    const { buffer, time, told } = bufferOn();
    const epoch = buffer.keepRecording();
    expect(buffer.watchedEpoch).toBeUndefined();
    buffer.recordForWatch();
    buffer.recordForWatch();
    await time.advance(MINUTE_MS - 1);
    expect(buffer.watchedEpoch).toBe(epoch);
    await time.advance(1);
    expect([buffer.watchedEpoch, told]).toEqual([undefined, ['watched']]);
  });

  test('is filled for an hour after it was last needed', async () => {
    const { buffer, time } = bufferOn();
    const epoch = buffer.keepRecording();
    await time.advance(60 * MINUTE_MS);
    buffer.onWritten(WRITE);
    expect(buffer.epoch).toBe(epoch);
    await time.advance(1);
    buffer.onWritten(WRITE);
    expect(buffer.epoch).toBeUndefined();
  });

  test.each([true, false])(
    'notes a comparison after the batch, if that is synced: %s',
    async (is) => {
      const { buffer, disk } = bufferOn();
      const epoch = buffer.keepRecording() as Epoch;
      const theirs = { epoch: 'ab', position: 7 };
      disk.reported = is ? Promise.resolve() : Promise.reject(new Error('the disk failed'));
      const compared = buffer.recordComparison(epoch, 'n2', 0, theirs);
      buffer.onWritten(WRITE);
      await compared;
      const positions = [0, 1].map((reached) =>
        epoch.comparisons.findResumePosition('n2', reached),
      );
      expect(positions).toEqual([undefined, is ? theirs : undefined]);
    },
  );
});

const round = (changedMs: number, tombstone = false) =>
  recordAt(9, { ...PAXOS_FIELDS, changed: at(changedMs), tombstone });

describe('under a horizon at 5, a watcher sees', () => {
  const repeated = recordAt(8, { ...PAXOS_FIELDS, changed: at(3) });

  test.each([
    ['a plain delete at the horizon', undefined, recordAt(5, { tombstone: true }), 1],
    ['a plain write at the version before', recordAt(3), recordAt(3, { expiresAtMs: 9 }), 1],
    ["a round's value at the horizon", undefined, round(5), 1],
    ["no round's tombstone at the horizon", undefined, round(5, true), 0],
    ['none without a version either', recordAt(2, { tombstone: true }), round(0, true), 0],
    ['one that replaces a value', recordAt(2), round(5, true), 1],
    ['one of a delete that it may have missed', undefined, round(4, true), 1],
    ['no value that a round repeats', repeated, round(3), 0],
    ['one that a round changes', repeated, round(4), 1],
    ['one if a header cannot tell', headerOf(repeated), round(0), 1],
  ])('%s', (_, stored, winner, entries) => {
    const { buffer } = bufferOn(encodeVersion(at(5)));
    const epoch = buffer.keepRecording();
    buffer.onWritten([keyStateOf(stored, winner)]);
    expect(epoch?.position).toBe(entries);
  });
});
