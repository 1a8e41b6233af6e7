import { describe, expect, test } from 'vitest';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { encodeVersion, formatVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { checkWatch, type WatchEvent } from '../../sim/check/watches.js';
import type { HistoryEntry } from '../../sim/clients/history.js';

// A Paxos round stores a tombstone if its key is absent. The tombstone says when the key last
// changed. If the round found no record at all, that time is the horizon, or version 0. Such a
// tombstone only records that the key is absent, so watches must not report it as a delete. Any
// other time is that of a real delete, whose tombstone the round found and stored again.
//
// The first test checks the replica's change buffer, which feeds watches. The other tests check
// that the simulation's checker of watches makes the same distinction.

const HORIZON_MS = 50;
const at = (wallMs: number) => ({ ...ZERO_VERSION, wallMs });

// Each row has a name, the time of the key's last change according to the tombstone, and how many
// entries the change buffer must get.
test.each([
  ['not a change if the key last changed exactly at the horizon', HORIZON_MS, 0],
  ['not a change if the key last changed at version 0', 0, 0],
  ['a change if the key was deleted above the horizon', HORIZON_MS + 1, 1],
  // This replica may have missed both value and delete, while another replica delivered the value
  // to a watch.
  ['a change if the key was deleted below the horizon', HORIZON_MS - 1, 1],
])("on a replica without the key, a round's tombstone is %s", (_, changedMs, bufferEntries) => {
  const buffer = new ChangeBuffer({ clock: systemClock, random: systemRandom });
  buffer.start({
    isHealthy: () => true,
    servedPartitions: allPartitions,
    horizonOf: () => encodeVersion(at(HORIZON_MS)),
    whenReported: () => Promise.resolve(),
  });
  const epoch = buffer.recordForWatch();
  const key = Buffer.from('k');
  // The version is the round's ballot. `changed` says when the key last changed.
  const fields = { version: at(99), changed: at(changedMs), tombstone: true, value: Buffer.of() };
  const absent = { next: undefined, stored: undefined, failure: undefined };
  buffer.onWritten([
    {
      ...absent,
      key,
      keyHash: hashKey(key, /* keyGroups */ false),
      winner: encodeRecord(key, fields),
    },
  ]);
  // The position is the number of entries so far.
  expect(epoch?.position).toBe(bufferEntries);
});

// The simulation's check `watch-resolved` requires that a watch has delivered what a get saw before
// the watch's resolved timestamp.
//
// There are two unrelated time scales. On that of the test's history, the get returns at 1, and the
// watch is resolved at 2. Versions and expiry use the nodes' clocks: the watch has delivered a
// change from 10, and the get has seen a tombstone from `HORIZON_MS`.
describe('after a get has returned a tombstone, the simulation check `watch-resolved`', () => {
  const old = { key: 'k', version: formatVersion(at(10)) };
  const read = { key: 'k', version: formatVersion(at(HORIZON_MS)) };
  const get: HistoryEntry = {
    ...read,
    index: 0,
    process: 'c',
    op: 'get',
    level: 'QUORUM',
    zone: '',
    status: 'ok',
    call: 0,
    return: 1,
    callMs: 0,
    returnMs: 1,
  };

  // `isAbsence`: a round stored the tombstone, not a client's delete. `type` and `expiry` describe
  // the older change that the watch delivered. `isBroken`: the check must report a violation.
  const delivered = { isAbsence: true, type: 'put', expiry: {} } as const;

  test.each([
    [
      'passes if the watch delivered only an older delete',
      { ...delivered, type: 'delete', isBroken: false },
    ],
    [
      'passes if the watch delivered only a value that has expired since',
      { ...delivered, expiry: { expiresAtMs: HORIZON_MS }, isBroken: false },
    ],
    [
      'fails if the watch delivered only a value that expires later',
      { ...delivered, expiry: { expiresAtMs: HORIZON_MS + 1 }, isBroken: true },
    ],
    [
      'fails if the watch delivered only a value that never expires',
      { ...delivered, isBroken: true },
    ],
    [
      'fails if the watch delivered only an older delete, but a client wrote the tombstone',
      { ...delivered, isAbsence: false, type: 'delete', isBroken: true },
    ],
  ] as const)('%s', (_, { isAbsence, type, expiry, isBroken }) => {
    const onDisk = { node: 'n1', digest: '', tombstone: true, value: undefined };
    const stored = [
      { ...onDisk, ...old, ...(type === 'put' && { tombstone: false, value: 'v', ...expiry }) },
      { ...onDisk, ...read, isAbsence },
    ];
    const events: WatchEvent[] = [
      { ...old, type, ...(type === 'put' && { value: 'v' }) },
      { type: 'resolved', atMs: 2 },
    ];
    const found = checkWatch({ prefix: '', events }, [get], { stored, dropped: new Map() });
    expect(found.some(({ law }) => law === 'watch-resolved')).toBe(isBroken);
  });
});
