// Tests a replica as a Paxos acceptor. `ballotAt(n)` and `recordOf(key, n)` have the same version,
// n ms after the start of the virtual wall clock. A record comes from a client's `write`, a Paxos
// `accept`, or a `copy` by repair. `kept` means that the record on disk is at least as new. In a
// prepare, `known` is the header of a record that the coordinator has, and `above` is the version
// that another replica has told it to exceed.

import { describe, expect, test } from 'vitest';
import { nextVersion } from '../../../src/core/clocks/hlc.js';
import { LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeRecord, headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { ApplySource, PrepareResponse } from '../../../src/io/messages/peer.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  MAX_DRIFT_MS,
  openTestReplica,
  prepareOne,
  recordOf,
  START_WALL_MS,
  type TestReplica,
} from './fixtures.js';

const KEY = bytes('key');
const SOURCES: readonly ApplySource[] = ['write', 'accept', 'copy'];
/** Ballot leases end at multiples of LEASE_MS, so a whole lease begins here. */
const LEASE_START_MS = Math.ceil(START_WALL_MS / LEASE_MS) * LEASE_MS;

/**
 * Builds a version. `writerLo` identifies its writer: 1 holds the ballot leases, and 2 is a rival.
 */
const at = (wallMs: number, writerLo = 1): Version => ({
  wallMs,
  logical: 0,
  writerHi: 1,
  writerLo,
});
const ballotAt = (atMs: number): Uint8Array => encodeVersion(at(START_WALL_MS + atMs));

function proposal(version: Version, leased = false): Uint8Array {
  const dedupTable = encodeDedupTable(at(1));
  return encodeRecord(KEY, { version, tombstone: false, value: bytes('v'), dedupTable, leased });
}

/** Returns the time of the ballot that a refusal says must be exceeded, or NaN if it names none. */
function promisedAt(answer: PrepareResponse | { readonly kind: string } | undefined): number {
  const { promised } = answer as { promised?: Uint8Array };
  return promised === undefined ? Number.NaN : readVersion(promised, 0).wallMs - START_WALL_MS;
}

describe('a promised ballot', () => {
  test('comes with the whole record on disk, if there is one', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    expect(await prepareOne(node, KEY, ballotAt(10))).toEqual({ kind: 'promised' });
    const record = Uint8Array.from(recordOf(bytes('other'), 1));
    await applyOne(node, bytes('other'), record);
    expect(await prepareOne(node, bytes('other'), ballotAt(10))).toEqual({
      kind: 'promised',
      record,
    });
  });

  test('comes with only the header if the coordinator already has the record', async () => {
    const expiring = { tombstone: false, value: bytes('v'), expiresAtMs: START_WALL_MS + 1_000 };
    const records = [
      recordOf(KEY, 1),
      encodeRecord(KEY, { ...expiring, version: at(START_WALL_MS + 1) }),
    ];
    for (const record of records) {
      const disk = createMemoryStoreOpener();
      const before = await openTestReplica(disk);
      await applyOne(before, KEY, record);
      const header = headerOf(record);
      const response = { kind: 'promised', header };
      expect(await prepareOne(before, KEY, ballotAt(10), { known: header })).toEqual(response);
      await closeReplica(before);
      const after = await openTestReplica(disk);
      expect(await prepareOne(after, KEY, ballotAt(11), { known: header })).toEqual(response);
      await applyOne(after, KEY, recordOf(KEY, 12));
      const newer = Uint8Array.from(recordOf(KEY, 12));
      const now = await prepareOne(after, KEY, ballotAt(13), { known: header });
      expect(now).toEqual({ kind: 'promised', record: newer });
      const other = await prepareOne(after, bytes('other'), ballotAt(13), { known: header });
      expect(other).toEqual({ kind: 'promised' });
    }
  });

  test('refuses every record below it, wherever it comes from, and accepts those above', async () => {
    for (const source of SOURCES) {
      const node = await openTestReplica(createMemoryStoreOpener());
      await prepareOne(node, KEY, ballotAt(10));
      const below = await applyOne(node, KEY, recordOf(KEY, 9), { source });
      expect(below).toMatchObject({ kind: 'refused', code: 'REFUSED' });
      expect(promisedAt(below)).toBe(10);
      expect(await applyOne(node, KEY, recordOf(KEY, 10), { source })).toEqual({ kind: 'applied' });
      expect(await applyOne(node, KEY, recordOf(KEY, 11), { source })).toEqual({ kind: 'applied' });
      expect(await applyOne(node, KEY, recordOf(KEY, 9), { source })).toMatchObject({
        kind: 'kept',
      });
    }
  });

  test('must be above earlier promises, and above the record on disk', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    await prepareOne(node, KEY, ballotAt(10));
    for (const atMs of [9, 10]) {
      const answer = await prepareOne(node, KEY, ballotAt(atMs));
      expect(answer).toMatchObject({ kind: 'refused', code: 'REFUSED' });
      expect(promisedAt(answer)).toBe(10);
    }
    expect(await prepareOne(node, KEY, ballotAt(11))).toEqual({ kind: 'promised' });
    await applyOne(node, KEY, recordOf(KEY, 20), { source: 'accept' });
    expect(promisedAt(await prepareOne(node, KEY, ballotAt(20)))).toBe(20);
    expect(await prepareOne(node, KEY, ballotAt(21))).toMatchObject({ kind: 'promised' });
  });

  test('comes with a record that the same batch writes', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const record = recordOf(KEY, 5);
    node.replica.apply(applyCall(KEY, record), 0);
    expect(await prepareOne(node, KEY, ballotAt(10))).toEqual({ kind: 'promised', record });
  });

  test('survives restarts until a record at or above it is on disk', async () => {
    const disk = createMemoryStoreOpener();
    const before = await openTestReplica(disk);
    await prepareOne(before, KEY, ballotAt(10));
    await prepareOne(before, bytes('other'), ballotAt(10));
    await applyOne(before, bytes('other'), recordOf(bytes('other'), 10), { source: 'accept' });
    await closeReplica(before);
    const after = await openTestReplica(disk);
    expect(await applyOne(after, KEY, recordOf(KEY, 9))).toMatchObject({ kind: 'refused' });
    expect(after.replica.promises.size).toBe(1);
    expect(await applyOne(after, KEY, recordOf(KEY, 10))).toEqual({ kind: 'applied' });
    expect(after.replica.promises.size).toBe(0);
    await closeReplica(after);
    const last = await openTestReplica(disk);
    expect(last.replica.promises.size).toBe(0);
  });
});

describe('a ballot far ahead of the clock', () => {
  test('is refused, unless the key already has a version that far ahead', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const farMs = 60_000;
    expect(await prepareOne(node, KEY, ballotAt(farMs))).toMatchObject({ code: 'CLOCK_DRIFT' });
    await applyOne(node, KEY, recordOf(KEY, farMs), { source: 'copy' });
    // A ballot may be 1 ms above the key's record or promise, but not 2 ms.
    expect(await prepareOne(node, KEY, ballotAt(farMs + 1))).toMatchObject({ kind: 'promised' });
    expect(await prepareOne(node, KEY, ballotAt(farMs + 2))).toMatchObject({ kind: 'promised' });
    expect(await prepareOne(node, KEY, ballotAt(farMs + 4))).toMatchObject({ code: 'CLOCK_DRIFT' });
  });

  test('is promised if it is next to a version that another replica has, and no further ahead', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const farMs = 60_000;
    const prepareAt = (atMs: number) =>
      prepareOne(node, KEY, ballotAt(atMs), { above: ballotAt(farMs) });
    expect(await prepareAt(farMs + 2)).toMatchObject({ code: 'CLOCK_DRIFT' });
    expect(await prepareAt(farMs + 1)).toMatchObject({ kind: 'promised' });
    expect(node.replica.hlc.latest.wallMs).toBeLessThanOrEqual(START_WALL_MS + MAX_DRIFT_MS);
  });
});

describe('a replica that has lost its data', () => {
  test('accepts every copy until it adopts the promises of others, and then enforces these and its own', async () => {
    const disk = createMemoryStoreOpener();
    const [source, rebuilt] = [
      await openTestReplica(createMemoryStoreOpener()),
      await openTestReplica(disk),
    ];
    for (const name of ['a', 'b', 'c']) await prepareOne(source, bytes(name), ballotAt(10));
    await prepareOne(rebuilt, KEY, ballotAt(20));
    const { promiseTransfer } = rebuilt.replica;
    promiseTransfer.suspend();
    const copy = await applyOne(rebuilt, KEY, recordOf(KEY, 5), { source: 'copy' });
    expect(copy).toEqual({ kind: 'applied' });
    // Fetch the promises of all partitions, for the keys after 'a'.
    const partitions = new Uint8Array(32).fill(0xff);
    const response = await source.replica.callRpc(
      'promises',
      { partitions, after: bytes('a'), placementVersion: 1 },
      Number.POSITIVE_INFINITY,
    );
    if (response.kind !== 'reply') throw new Error(response.message);
    expect(response.keys.map((key) => Buffer.from(key).toString())).toEqual(['b', 'c']);
    const adopted = promiseTransfer.adopt(
      response.keys.map((key, i) => ({ key, ballot: response.ballots[i] as Uint8Array })),
    );
    await rebuilt.time.runReady();
    await adopted;
    await closeReplica(rebuilt);
    const after = await openTestReplica(disk);
    for (const [key, atMs] of [
      [KEY, 19],
      [bytes('b'), 9],
    ] as const) {
      expect(await applyOne(after, key, recordOf(key, atMs))).toMatchObject({ kind: 'refused' });
    }
  });
});

describe('a record with a ballot lease', () => {
  const leasedAt = at(LEASE_START_MS + 1);
  const lastLeasedMs = LEASE_START_MS + LEASE_MS - 1;

  async function openWithProposal(leased: boolean): Promise<TestReplica> {
    const node = await openTestReplica(createMemoryStoreOpener());
    await applyOne(node, KEY, proposal(leasedAt, leased), { source: 'accept' });
    return node;
  }

  test('reserves all ballots until the end of its lease for its writer', async () => {
    for (const source of SOURCES) {
      const node = await openWithProposal(/* leased */ true);
      const others = await applyOne(node, KEY, proposal(at(lastLeasedMs, 2)), { source });
      expect(others).toMatchObject({ kind: 'refused', code: 'REFUSED' });
      expect(promisedAt(others)).toBe(lastLeasedMs - START_WALL_MS);
      const own = proposal(at(LEASE_START_MS + 2));
      expect(await applyOne(node, KEY, own, { source })).toEqual({ kind: 'applied' });
    }
    const node = await openWithProposal(/* leased */ true);
    expect(promisedAt(await prepareOne(node, KEY, encodeVersion(at(lastLeasedMs, 2))))).toBe(
      lastLeasedMs - START_WALL_MS,
    );
    expect(await prepareOne(node, KEY, encodeVersion(at(lastLeasedMs, 1)))).toMatchObject({
      kind: 'promised',
    });
  });

  test('refuses plain writes during its lease, even with a stamp of its writer', async () => {
    const node = await openWithProposal(/* leased */ true);
    const plain = encodeRecord(KEY, {
      version: at(lastLeasedMs),
      tombstone: false,
      value: bytes('plain'),
    });
    expect(await applyOne(node, KEY, plain)).toMatchObject({ kind: 'refused', code: 'REFUSED' });
  });

  test('from a clock far ahead still allows the first ballot after its lease', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const farMs = LEASE_START_MS + 100 * LEASE_MS;
    await applyOne(node, KEY, proposal(at(farMs + 1), /* leased */ true), { source: 'copy' });
    const preempted = await prepareOne(node, KEY, encodeVersion(at(farMs + 2, 2)));
    const { promised } = preempted as { promised: Uint8Array };
    const next = nextVersion(readVersion(promised, 0), 0, { hi: 2, lo: 2 });
    expect(await prepareOne(node, KEY, encodeVersion(next))).toMatchObject({ kind: 'promised' });
  });

  test('allows ballots after its lease, and a record without a lease reserves none', async () => {
    const next = at(lastLeasedMs + 1, 2);
    expect(
      await prepareOne(await openWithProposal(/* leased */ true), KEY, encodeVersion(next)),
    ).toMatchObject({
      kind: 'promised',
      record: proposal(leasedAt, /* leased */ true),
    });
    expect(await applyOne(await openWithProposal(/* leased */ true), KEY, proposal(next))).toEqual({
      kind: 'applied',
    });
    const unleased = await openWithProposal(/* leased */ false);
    const write = encodeRecord(KEY, {
      version: at(LEASE_START_MS + 2, 2),
      tombstone: false,
      value: bytes('plain'),
    });
    expect(versionOf(write).wallMs).toBeLessThan(lastLeasedMs);
    expect(await applyOne(unleased, KEY, write)).toEqual({ kind: 'applied' });
  });
});
