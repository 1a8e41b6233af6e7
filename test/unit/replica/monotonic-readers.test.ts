import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import type { ReadCall, ReplicaPage, ReplicaScan } from '../../../src/io/messages/peer.js';
import { seededRandom } from '../../support/seeded-random.js';
import { closeGate, createFaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  bytes,
  openTestReplica,
  readCall,
  recordOf,
  scanOf,
  stampedAt,
  PLAIN_SWEEP,
} from './fixtures.js';

const HISTORIES = 60;
const STEPS = 300;
const KEYS = Array.from({ length: 12 }, (_, i) => `k${i.toString(16)}`);
const RANGES: readonly Partial<ReplicaScan>[] = [
  {},
  { limit: 3 },
  { gte: bytes('k3'), lt: bytes('k8') },
  { reverse: true },
  { gte: bytes('k2'), limit: 4 },
];
const GATES = ['commitGate', 'commitResultGate', 'readResultGate'] as const;

/** The keys that a page covers: those of its range, as far as it has come. */
function coveredBy({ gte, lt, reverse }: ReplicaScan, { scannedTo }: ReplicaPage): string[] {
  const [from, to, end] = [gte, lt, scannedTo].map(
    (bound) => bound && Buffer.from(bound).toString(),
  );
  return KEYS.filter(
    (key) =>
      key >= (from as string) &&
      (to === '' || key < (to as string)) &&
      (end === undefined || (reverse ? key >= end : key <= end)),
  );
}

// Reads, pages and commits overtake each other, batches are lost or only seem to be, and stores
// are reopened.
test('no reader of a replica sees older data than a reader that was answered before it began', async () => {
  for (let seed = 1; seed <= HISTORIES; seed++) {
    const random = seededRandom(seed);
    const pick = <T>(from: readonly T[]): T =>
      from[Math.floor(random.fraction() * from.length)] as T;
    const disk = createFaultyDisk();
    const { replica, time } = await openTestReplica(disk);
    /** For each key, the newest write that a reader has seen. */
    const seen = new Map<string, number>();
    const problems: string[] = [];
    const see = (who: string, key: string, write: number, least: number): void => {
      if (write < least)
        problems.push(`seed ${seed}: a ${who} of ${key} has ${write} after ${least}`);
      seen.set(key, Math.max(write, seen.get(key) ?? 0));
    };
    const closed = new Map<(typeof GATES)[number], () => void>();
    const open = (gate: (typeof GATES)[number]): void => {
      disk[gate] = undefined;
      closed.get(gate)?.();
      closed.delete(gate);
    };
    const pending: Promise<unknown>[] = [];
    for (let step = 1; step <= STEPS; step++) {
      const name = pick(KEYS);
      const key = bytes(name);
      const what = random.fraction();
      if (what < 0.15) {
        const call = applyCall(key, recordOf(key, step), {}, ({ kind }) => {
          if (kind === 'applied' || kind === 'kept') see('write', name, step, 0);
        });
        replica.apply(call, 0);
      } else if (what < 0.35) {
        const least = seen.get(name) ?? 0;
        const part = random.fraction() < 0.5 ? 'record' : 'header';
        const call: ReadCall = {
          ...readCall(key),
          onRead: (_slot, answer) => {
            if (answer.kind === 'found') see('read', name, stampedAt(answer.header), least);
            else if (answer.kind === 'absent') see('read', name, 0, least);
          },
        };
        replica.read(call, 0, part);
      } else if (what < 0.65) {
        const range = scanOf(pick(RANGES));
        const before = new Map(seen);
        const look = async (): Promise<void> => {
          const page = await replica.scan(range, Infinity);
          if (page.kind !== 'page') return;
          const found = new Map(
            page.entries.map((entry) => [
              Buffer.from(entry.key).toString(),
              stampedAt(entry.record),
            ]),
          );
          expect(found.size).toBe(page.entries.length);
          for (const one of coveredBy(range, page)) {
            see('page', one, found.get(one) ?? 0, before.get(one) ?? 0);
          }
        };
        pending.push(look());
      } else if (what < 0.85) {
        const gate = pick(GATES);
        if (closed.has(gate)) open(gate);
        else closed.set(gate, closeGate(disk, gate));
      } else if (what < 0.86) {
        if (seed % 3 === 0) disk.failNextCommit = random.fraction() < 0.5 ? 'written' : 'lost';
      } else if (what < 0.87) {
        pending.push(
          replica.sweeper
            .sweep(partitionOf(hashKey(key, false)), PLAIN_SWEEP)
            .catch(() => undefined),
        );
      } else if (what < 0.88) await time.advance(1_100);
      if (random.fraction() < 0.6) await time.runReady();
    }
    for (const gate of GATES) open(gate);
    await time.advance(5_000);
    await Promise.all(pending);
    expect(problems).toEqual([]);
  }
});
