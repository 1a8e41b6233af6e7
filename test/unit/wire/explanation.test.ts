import { expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord, formatDigest, HEADER_BYTES } from '../../../src/core/records/record.js';
import { explain } from '../../../src/wire/messages/explanation.js';

const KEY = Buffer.from('k');
const VERSION = { wallMs: 2_000, logical: 1, writerHi: 0, writerLo: 1 };

// The flags of these headers announce optional fields, which a header alone does not contain.
test.each([
  ['expires', { expiresAtMs: 9_000 }],
  ['was changed by an earlier version', { changed: { ...VERSION, wallMs: 1_000 } }],
])('a record that %s is not reported as damaged if only its header was read', (_, more) => {
  const value = Buffer.from('v');
  const record = encodeRecord(KEY, { version: VERSION, tombstone: false, value, ...more });
  const header = record.subarray(0, HEADER_BYTES);
  const { replicas } = explain(
    hashKey(KEY, /* keyGroups */ false),
    [{ node: 'n1', response: { kind: 'found', header } }],
    /* nowMs */ 0,
  );
  expect(replicas).toMatchObject([
    { node: 'n1', result: 'found', version: VERSION, digest: formatDigest(record) },
  ]);
});
