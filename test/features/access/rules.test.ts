// Tests the access record and its rules without a node: reserved keys, prefixes, validation, the
// descriptions of changes, revocations and rate limits.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  decodeAccess,
  describeChanges,
  encodeAccess,
} from '../../../src/core/access/access-record.js';
import { Grant } from '../../../src/core/access/grant.js';
import { Revocations } from '../../../src/core/access/revocations.js';
import { buildRoles } from '../../../src/core/access/roles.js';
import { isReserved, reservedKey } from '../../../src/core/reserved-keys.js';

const decode = (fields: object) =>
  decodeAccess(Buffer.from(JSON.stringify({ format: 1, ...fields })));
/** An object with `count` different names, each with this value. */
const many = (count: number, value: unknown) =>
  Object.fromEntries(Array.from({ length: count }, (_, i) => [`n${i}`, value]));
/** The single role `a`, with this rate limit. */
const limitedTo = (perSecond: number) => decode({ roles: { a: { perSecond } } }).roles;
const STATES = ['revoked', 'readmitted', 'dated'] as const;
const TIME = '2026-12-18T15:00:00Z';

test('only keys under the whole prefix of the store are reserved', () => {
  const keys = [
    reservedKey(''),
    reservedKey('tx/1'),
    reservedKey('').subarray(0, -1),
    // The prefix begins with the byte 0xff, whereas this `ÿ` is two bytes in UTF-8.
    Buffer.from('ÿquorate/'),
  ];
  expect(keys.map(isReserved)).toEqual([true, true, false, false]);
});

test('every key in a range that may be scanned may be read', () => {
  const text = fc.string({ unit: fc.constantFrom('a', 'b', 'c'), maxLength: 3 });
  let keysInAllowedRanges = 0;
  fc.assert(
    fc.property(fc.array(text, { maxLength: 3 }), text, text, text, (read, gte, lt, key) => {
      const grant = new Grant({ read, write: [] });
      const mayRead = read.some((prefix) => key.startsWith(prefix));
      expect([grant.mayRead(Buffer.from(key)), grant.mayWrite(Buffer.from(key))]).toEqual([
        mayRead,
        false,
      ]);
      if (!grant.mayScan(Buffer.from(gte), Buffer.from(lt))) return;
      if (key < gte || (lt !== '' && key >= lt)) return;
      keysInAllowedRanges += 1;
      expect(mayRead).toBe(true);
    }),
    { seed: 20, numRuns: 2_000 },
  );
  expect(keysInAllowedRanges).toBeGreaterThan(100);
});

test('a record survives encoding, also with names that objects inherit', () => {
  const names = ['__proto__', 'constructor', 'shop'];
  const record = {
    roles: new Map(names.map((name) => [name, { read: ['é/😀'], write: [''], perSecond: 5 }])),
    revoked: new Map(
      names.map((name, i) => [name, { state: STATES[i % 3]!, atMs: 1_700_000_000_000 + i }]),
    ),
  };
  expect(decodeAccess(encodeAccess(record))).toEqual(record);
});

test.each([
  ['format: must be 1', { format: 2 }],
  ['access record: may have only', { revokd: {} }],
  ['roles: must be a JSON object', { roles: [] }],
  ['roles: 257 names', { roles: many(257, {}) }],
  ['roles: a name must be', { roles: { 'a/b': {} } }],
  ['roles.admin: is built in', { roles: { admin: {} } }],
  ['roles.a: 17 prefixes', { roles: { a: { read: Object.keys(many(16, 0)), write: ['b'] } } }],
  ['roles.a.read: must be a list', { roles: { a: { read: 'b' } } }],
  ['roles.a.read: each prefix must be text', { roles: { a: { read: ['\ud800'] } } }],
  ['roles.a.write: a prefix of 257 bytes', { roles: { a: { write: ['b'.repeat(257)] } } }],
  ['roles.a.perSecond: must be', { roles: { a: { perSecond: 0 } } }],
  ['revoked: 4097 names', { revoked: many(4_097, TIME) }],
  ['revoked.local: must be a time in UTC', { revoked: { local: TIME.slice(0, -1) } }],
  ['revoked.never: must be a time in UTC', { revoked: { never: '2026-02-30T00:00:00Z' } }],
])('a record is refused with "%s"', (message, fields) => {
  expect(() => decode(fields)).toThrow(message);
});

test('each change of a record is described, and nothing else', () => {
  const before = decode({ roles: { a: {}, b: {}, c: {} }, revoked: { x: TIME, y: TIME } });
  const after = decode({ roles: { a: {}, b: { read: ['p'] } }, revoked: { x: TIME, z: TIME } });
  expect(describeChanges(before, after)).toEqual([
    'set role b to {"read":["p"],"write":[]}',
    'deleted role c',
    'revoked z at 2026-12-18T15:00:00.000Z',
    'lifted the revocation of y',
  ]);
});

const APP = { read: ['a/'], write: ['b/', 'c/'], perSecond: 50 };

test.each([
  [{ read: ['x/'] }, 'read "a/", write "b/", write "c/", the limit of 50 calls a second'],
  [{ ...APP, read: ['a/', 'b/'], write: ['c/'] }, 'write "b/"'],
  [{ ...APP, read: ['a/1'] }, 'read "a/"'],
  [{ ...APP, perSecond: undefined }, 'the limit of 50 calls a second'],
  [undefined, 'read "a/", write "b/", write "c/", the limit of 50 calls a second'],
  [{ ...APP, read: [], write: [''] }, undefined],
])('changing a role to %j removes: %s', (app, removed) => {
  const changes = describeChanges(decode({ roles: { app: APP } }), decode({ roles: { app } }));
  // The first line only says that the role was set or deleted.
  expect(changes.slice(1)).toEqual(removed ? [`removed from role app: ${removed}`] : []);
});

test('a replaced rate limit and a shortened revocation are described with their old values', () => {
  const before = decode({ roles: { app: APP }, revoked: { x: TIME } });
  const revoked = { x: '2026-01-01T00:00:00Z' };
  const after = decode({ roles: { app: { ...APP, perSecond: 5 } }, revoked });
  expect(describeChanges(before, after).slice(1)).toEqual([
    'changed the limit of role app from 50 to 5 calls a second',
    'moved the revocation of x back from 2026-12-18T15:00:00.000Z to 2026-01-01T00:00:00.000Z',
  ]);
});

test('a revocation refuses the earlier certificates of its name only', () => {
  const revocations = new Revocations();
  // Revokes the certificates from before 2 s. A rejection names that time and the certificate's.
  revocations.replace(new Map([['shop', { state: 'dated', atMs: 2_000 }]]));
  expect(revocations.findRejectionReason({ name: 'shop', notBeforeMs: 1_000 })).toMatch(
    /:02\.000Z.*:01\.000Z/,
  );
  expect(revocations.findRejectionReason({ name: 'shop', notBeforeMs: 2_000 })).toBeUndefined();
  expect(revocations.findRejectionReason({ name: 'other', notBeforeMs: 1_000 })).toBeUndefined();
});

test('at twice its rate for 5 s a role gets its rate and one burst, however often the record changes', () => {
  let roles = buildRoles(limitedTo(100));
  let allowed = 0;
  for (let nowMs = 0; nowMs <= 5_000; nowMs += 5) {
    roles = buildRoles(limitedTo(100), roles);
    if (roles.get('a')?.rate?.tryAcquire(nowMs) === true) allowed += 1;
  }
  // 100 per second for 5 s, and a burst of 100.
  expect(allowed).toBe(600);
  expect(buildRoles(limitedTo(7), roles).get('a')?.rate?.perSecond).toBe(7);
});

test.each([
  ['revoked', [true, true, true]],
  ['readmitted', [true, false, false]],
  ['dated', [true, true, false]],
] as const)('the state %s decides on old, backdated and new certificates', (state, expected) => {
  const revocations = new Revocations();
  revocations.replace(new Map([['shop', { state, atMs: 2_000 }]]));
  const certificates = [
    { notBeforeMs: 1_000 },
    { notBeforeMs: 1_000, renewedAtMs: 2_000 },
    { notBeforeMs: 2_000 },
  ];
  expect(
    certificates.map((dates) => !!revocations.findRejectionReason({ name: 'shop', ...dates })),
  ).toEqual(expected);
});

test('the stored form of revocations never changes', () => {
  const stored = {
    a: '6026-12-18T15:00:00.000Z',
    b: '2026-12-18T15:00:00.000Z',
    'readmitted.3e23e8160039594a33894f6564e1b134': '2026-12-18T15:00:00.000Z',
    c: '2026-12-18T15:00:00.000Z',
  };
  const atMs = Date.UTC(2026, 11, 18, 15);
  const record = decode({ revoked: stored });
  expect(Object.fromEntries(record.revoked)).toEqual({
    a: { state: 'revoked', atMs },
    b: { state: 'readmitted', atMs },
    c: { state: 'dated', atMs },
  });
  expect(JSON.parse(Buffer.from(encodeAccess(record)).toString()).revoked).toEqual(stored);
  // Release 0.11.0 revokes `b` again.
  const again = decode({ revoked: { ...stored, b: '2026-12-19T15:00:00.000Z' } });
  expect(again.revoked.get('b')?.state).toBe('dated');
});

test('a name that would be read back as the marker of a readmission is refused', () => {
  const revoked = new Map([
    [`readmitted.${'0'.repeat(32)}`, { state: 'revoked', atMs: 1 } as const],
  ]);
  expect(() => encodeAccess({ roles: new Map(), revoked })).toThrow('is reserved');
});
