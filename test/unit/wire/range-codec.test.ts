// The hand-written encoder of scan pages must agree with the generated one. Watches and waits for a
// lock reuse the range request, with the kind `CALL_CHANGES`.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { encodeTicket } from '../../../src/core/watch/lock-ticket.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import {
  decodePageRequest,
  encodePageRequest,
  buildNodePageBody,
  buildReplicaPageBody,
} from '../../../src/wire/messages/range-codec.js';
import { written } from './written.js';

// Lengths around the point where their own encoding gets longer.
const bytes = fc
  .oneof(fc.nat(40), fc.constantFrom(127, 128, 16_383, 16_384))
  .chain((length) => fc.nat(255).map((byte) => new Uint8Array(length).fill(byte)));
const entries = fc.array(fc.record({ key: bytes, record: bytes }), { maxLength: 8 });

test('a page is encoded as by the generated encoder', () => {
  fc.assert(
    fc.property(
      entries,
      bytes,
      fc.array(bytes, { maxLength: 4 }),
      bytes,
      bytes,
      (rows, to, corruptKeys, token, digest) => {
        const columns = {
          keys: rows.map(({ key }) => key),
          records: rows.map(({ record }) => record),
        };
        const ofReplica = v1.RangePage.encode({
          ...columns,
          scannedTo: to,
          corrupt: corruptKeys,
          digest,
        }).finish();
        expect(
          Buffer.compare(
            written(
              buildReplicaPageBody({
                kind: 'page',
                entries: rows,
                corrupt: corruptKeys,
                scannedTo: to,
                digest,
              }),
            ),
            ofReplica,
          ),
        ).toBe(0);
        const ofNode = v1.RangePage.encode({ ...columns, token }).finish();
        expect(
          Buffer.compare(
            written(buildNodePageBody({ kind: 'page', entries: rows, token })),
            ofNode,
          ),
        ).toBe(0);
      },
    ),
    { seed: 17, numRuns: 200 },
  );
});

test('the poll of a watch group keeps the fields that are not sent because they are zero', () => {
  const group = { id: 'g', sequence: 2, position: 0, added: [], removed: [], interrupt: false };
  const body = v1.RangeRequest.encode({ limit: 1, group }).finish();
  const request = decodePageRequest(new v1.Call({ kind: v1.CallKind.CALL_CHANGES, body }));
  expect(request.kind === 'group-poll' && { ...request.group }).toEqual(group);
});

test.each([
  [{ gte: Uint8Array.of(1) }, /^group:/],
  [{ token: Uint8Array.of(1) }, /^group:/],
  [{ reverse: true }, /^reverse:/],
])('the poll of a watch group is rejected with %o', (fields, message) => {
  const body = v1.RangeRequest.encode({ limit: 1, group: { id: 'g' }, ...fields }).finish();
  const call = new v1.Call({ kind: v1.CallKind.CALL_CHANGES, body });
  expect(() => decodePageRequest(call)).toThrow(message);
});

test('a wait for a lock travels as a range of one key, with its ticket as the token', () => {
  const lockKey = Buffer.from('a');
  // The ticket is the waiter's place in the line for the lock.
  const ticket = Buffer.from(encodeTicket({ wallMs: 1, logical: 0, writerHi: 0, writerLo: 1 }));
  const options = { level: 'QUORUM', zone: '', timeoutMs: 0, traceparent: NO_BYTES } as const;
  const body = encodePageRequest({ kind: 'lock-wait', lockKey, ticket, waitMs: 5, ...options });
  const range = { gte: lockKey, lt: Buffer.from('a\0'), token: ticket, limit: 1, keysOnly: true };
  expect(body).toEqual(v1.RangeRequest.encode({ ...range, waitMs: 5 }).finish());
  const request = decodePageRequest(new v1.Call({ kind: v1.CallKind.CALL_CHANGES, body }));
  expect(request).toMatchObject({ kind: 'lock-wait', lockKey, ticket, waitMs: 5 });
});
