import { Metadata, status as grpcStatus } from '@grpc/grpc-js';
import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { CONSISTENCY_LEVELS } from '../../../src/core/quorums/consistency.js';
import { ERROR_CODES, KvError, type ErrorCode } from '../../../src/core/errors.js';
import type { Receipt, ReplicaOutcome } from '../../../src/core/quorums/receipt.js';
import { isExtendedHeader } from '../../../src/core/records/record.js';
import { MAX_LOGICAL, MAX_WALL_MS, type Version } from '../../../src/core/records/version.js';
import type { NodePage, PageRequest } from '../../../src/io/messages/link.js';
import type { ReplicaPage } from '../../../src/io/messages/peer.js';
import {
  consistencyToWire,
  receiptFromWire,
  receiptToWire,
  requireConsistency,
  versionFromWire,
  versionToWire,
} from '../../../src/wire/messages/codec.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import {
  decodeNodePage,
  decodePageRequest,
  decodeReplicaPage,
  decodeReplicaScan,
  buildNodePageBody,
  buildReplicaPageBody,
} from '../../../src/wire/messages/range-codec.js';
import { codeFromWire, codeToWire } from '../../../src/wire/messages/status.js';
import { toGrpcStatus } from '../../../src/wire/server/grpc-status.js';
import { fromGrpcStatus } from './grpc-status.js';
import { text } from '../../support/fake-node.js';
import { written } from './written.js';

const OPTIONS = { numRuns: 200, seed: 11 };

/** Encodes a page of a scan with one record. */
function pageWith(record: Uint8Array): Uint8Array {
  const entries = [{ key: text('k'), record }];
  return written(buildNodePageBody({ kind: 'page', entries, token: new Uint8Array(0) }));
}

const versions: fc.Arbitrary<Version> = fc.record({
  wallMs: fc.integer({ min: 0, max: MAX_WALL_MS }),
  logical: fc.integer({ min: 0, max: MAX_LOGICAL }),
  writerHi: fc.integer({ min: 0, max: 0xffff_ffff }),
  writerLo: fc.integer({ min: 0, max: 0xffff_ffff }),
});

const outcomes: fc.Arbitrary<ReplicaOutcome> = fc
  .record({
    node: fc.string({ minLength: 1 }),
    result: fc.constantFrom('ok', 'repaired', 'refused', 'failed', 'unreachable', 'pending'),
    version: fc.option(versions),
    reason: fc.option(fc.string({ minLength: 1 })),
  })
  .map(({ node, result, version, reason }) => ({
    node,
    result: result as ReplicaOutcome['result'],
    ...(version === null ? {} : { version }),
    ...(reason === null ? {} : { reason }),
  }));

const receipts: fc.Arbitrary<Receipt> = fc
  .record({
    coordinator: fc.string({ minLength: 1 }),
    needed: fc.nat(9),
    answered: fc.nat(9),
    replicas: fc.array(outcomes, { maxLength: 9 }),
    shadowedBy: fc.option(versions),
  })
  .map(({ shadowedBy, ...receipt }) =>
    shadowedBy === null ? receipt : { ...receipt, shadowedBy },
  );

const keys = fc.uint8Array({ minLength: 1, maxLength: 20 });
// Random bytes that are long enough for a header and the optional fields that its flags announce.
const records = fc.uint8Array({ minLength: 25, maxLength: 60 }).filter(isExtendedHeader);
const entries = fc.array(fc.record({ key: keys, record: records }), { maxLength: 10 });

/** Turns the decoder's Buffers into plain bytes, to compare them. */
function plain(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value, (_, part: unknown) => bytesOf(part) ?? part));
}

function bytesOf(part: unknown): string | undefined {
  if (part instanceof Uint8Array) return Buffer.from(part).toString('hex');
  const data = (part as { data?: number[]; type?: string } | null)?.data;
  return data === undefined ? undefined : Buffer.from(data).toString('hex');
}

describe('encoding and then decoding', () => {
  test('preserves versions, whose 64-bit fields are read as numbers', () => {
    fc.assert(
      fc.property(versions, (version) => {
        const bytes = v1.Version.encode(versionToWire(version)).finish();
        expect(versionFromWire(v1.Version.decode(bytes), 'version')).toEqual(version);
      }),
      OPTIONS,
    );
  });

  test('preserves receipts', () => {
    fc.assert(
      fc.property(receipts, (receipt) => {
        const bytes = v1.Receipt.encode(receiptToWire(receipt)).finish();
        expect(receiptFromWire(v1.Receipt.decode(bytes))).toEqual(receipt);
      }),
      OPTIONS,
    );
  });

  test('preserves pages of scans', () => {
    fc.assert(
      fc.property(
        entries,
        fc.uint8Array(),
        fc.option(keys),
        fc.array(keys),
        (rows, token, to, corrupt) => {
          const page: NodePage = { kind: 'page', entries: rows, token };
          expect(plain(decodeNodePage(written(buildNodePageBody(page))))).toEqual(plain(page));
          const replicaPage: ReplicaPage = {
            kind: 'page',
            entries: rows,
            corrupt,
            ...(to === null ? {} : { scannedTo: to }),
          };
          expect(plain(decodeReplicaPage(written(buildReplicaPageBody(replicaPage))))).toEqual(
            plain(replicaPage),
          );
        },
      ),
      OPTIONS,
    );
  });

  test('preserves consistency levels, and reads 0 as QUORUM', () => {
    for (const level of CONSISTENCY_LEVELS) {
      expect(requireConsistency(consistencyToWire(level))).toBe(level);
    }
    expect(requireConsistency(0)).toBe('QUORUM');
  });

  test('preserves errors, which travel in the gRPC status and trailers', () => {
    const codes = Object.keys(ERROR_CODES) as ErrorCode[];
    fc.assert(
      fc.property(
        fc.constantFrom(...codes),
        fc.constantFrom('none' as const, 'unknown' as const),
        fc.string({ maxLength: 200 }),
        fc.option(receipts),
        (code, outcome, message, receipt) => {
          const error = new KvError(code, message, {
            outcome,
            node: 'n2',
            ...(receipt === null ? {} : { receipt }),
          });
          // The sender n1, the endpoint and the outcome 'unknown' are only defaults for what an
          // error lacks.
          const back = fromGrpcStatus(toGrpcStatus(error, 'n1'), 'host:1', 'unknown');
          expect(back).toMatchObject({ code, outcome, message, node: 'n2' });
          expect(back.receipt).toEqual(error.receipt);
        },
      ),
      OPTIONS,
    );
  });
});

describe('malformed input', () => {
  test('is refused, naming the field', () => {
    const refusals: [() => unknown, RegExp][] = [
      [
        () => versionFromWire({ wallMs: 1, writer: text('short') }, 'version'),
        /^version.writer: 5 bytes/,
      ],
      [() => versionFromWire({ logical: 65_536, writer: text('12345678') }, 'v'), /^v.logical: /],
      [() => versionFromWire({ wallMs: 2 ** 53, writer: text('12345678') }, 'v'), /^v.wall_ms: /],
      [() => requireConsistency(9), /^consistency: 9 is not a consistency level/],
      [() => requireConsistency(-1), /^consistency: -1/],
      [() => decodeScan(text('\u0000')), /RangeRequest/],
      [() => decodeScan(new Uint8Array(0)), /^limit: 0/],
      [
        () => decodeReplicaScan(new Uint8Array(0), /* placementVersion */ 1),
        /^partitions: 0 bytes/,
      ],
      [
        () => decodeNodePage(v1.RangePage.encode({ keys: [text('k')] }).finish()),
        /^page: 1 keys and 0 records/,
      ],
      [
        () =>
          decodeNodePage(v1.RangePage.encode({ keys: [text('k')], records: [text('r')] }).finish()),
        /^page.records\[0\]: 1 bytes/,
      ],
    ];
    for (const [attempt, message] of refusals) {
      expect(attempt).toThrow(KvError);
      expect(attempt).toThrow(message);
    }
  });

  test('an extended header without the expiry that it is flagged to have is refused', () => {
    // A header of 25 bytes, whose flags at offset 8 announce an expiry time of 6 more bytes.
    const record = new Uint8Array(31);
    record[8] = 2;
    expect(decodeNodePage(pageWith(record)).entries).toHaveLength(1);
    for (const decode of [decodeNodePage, decodeReplicaPage]) {
      const page = pageWith(record.subarray(0, 30));
      expect(() => decode(page)).toThrow('page.records[0]: 30 bytes');
    }
  });

  test('random bytes are refused or decoded, and never anything else', () => {
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 80 }), (bytes) => {
        for (const decode of [decodeScan, decodeNodePage, decodeReplicaPage]) {
          try {
            decode(bytes);
          } catch (error) {
            expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
          }
        }
      }),
      OPTIONS,
    );
  });

  test('a message with text that is not UTF-8 is refused', () => {
    // Field 9 of a call is the zone. Its text here is a single continuation byte.
    expect(() => v1.Call.decode(Buffer.from([0x4a, 1, 0x80]))).toThrow();
  });
});

describe('the numbers of error codes', () => {
  test('never change', () => {
    const numbers = (Object.keys(ERROR_CODES) as ErrorCode[])
      .sort((a, b) => codeToWire(a) - codeToWire(b))
      .map((code) => `${code} ${codeToWire(code)}`);
    expect(numbers).toEqual([
      'INVALID_ARGUMENT 1',
      'NO_QUORUM 2',
      'UNAVAILABLE 3',
      'TIMED_OUT 4',
      'CANCELLED 5',
      'OVERLOADED 6',
      'CLOCK_DRIFT 7',
      'QUARANTINED 8',
      'STALE 9',
      'NOT_SUPPORTED 10',
      'WRONG_CLUSTER 11',
      'INCOMPATIBLE 12',
      'PLACEMENT_CHANGED 13',
      'STORE_FAILED 14',
      'RECORD_CORRUPT 15',
      'LOCKED 16',
      'REFUSED 17',
      'INTERNAL 18',
      'FORBIDDEN 19',
      'UNAUTHENTICATED 20',
      'DISK_FULL 21',
    ]);
  });

  test('are turned back into codes; unknown ones become INTERNAL', () => {
    for (const code of Object.keys(ERROR_CODES) as ErrorCode[]) {
      expect(codeFromWire(codeToWire(code))).toBe(code);
    }
    expect(codeFromWire(0)).toBeUndefined();
    expect(codeFromWire(4_711 as v1.ErrorCode)).toBe('INTERNAL');
  });

  test('are absent from a status of gRPC itself, which gets the outcome that the caller assumes', () => {
    const failure = { code: grpcStatus.UNAVAILABLE, details: 'gone', metadata: new Metadata() };
    expect(fromGrpcStatus(failure, 'host:1', 'unknown')).toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'unknown',
      node: 'host:1',
    });
  });
});

function decodeScan(body: Uint8Array): PageRequest {
  const call = v1.Call.encode({ kind: v1.CallKind.CALL_SCAN, body }).finish();
  return decodePageRequest(v1.Call.decode(call));
}
