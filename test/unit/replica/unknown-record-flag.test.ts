import { expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { writeHash64 } from '../../../src/core/records/hash.js';
import { DIGEST_BYTES } from '../../../src/core/records/record.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { createFaultyDisk } from './faulty-disk.js';
import { applyOne, bytes, closeReplica, openTestReplica, readOne, recordOf } from './fixtures.js';

test('a replica refuses a record with a flag of a later release, and treats a stored one as corrupt', async () => {
  const key = bytes('key');
  const later = Buffer.from(recordOf(key, 2));
  // The flags follow the checksum. Set one that this release does not know, and fix the checksum.
  later[DIGEST_BYTES] = 64;
  writeHash64(later, DIGEST_BYTES, hashKey(key, /* keyGroups */ false), later, 0);
  const disk = createFaultyDisk();
  const before = await openTestReplica(disk);
  expect(await applyOne(before, key, later)).toMatchObject({ kind: 'refused' });
  // Store a valid record, and replace it on disk with the one from the later release.
  await applyOne(before, key, recordOf(key, 1));
  await disk.store.batch().put(recordKey(key), later).commit({ sync: true });
  await closeReplica(before);

  const node = await openTestReplica(disk);
  expect(await readOne(node, key)).toMatchObject({ code: 'RECORD_CORRUPT' });
  expect(await applyOne(node, key, recordOf(key, 3))).toMatchObject({ code: 'RECORD_CORRUPT' });
});
