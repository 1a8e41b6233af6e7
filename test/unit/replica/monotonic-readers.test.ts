// Runs random histories against one replica. Reads, scans and commits overtake each other, commits
// fail with or without reaching the disk, and the store is reopened. Each write has its step number
// as its version, so a higher number is newer.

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
/**
 * Where the disk can be blocked: before a commit, before its result, and before a read's result.
 */
const GATES = ['commitGate', 'commitResultGate', 'readResultGate'] as const;

/** Returns the keys that a page has examined: those of its range, up to where it ended. */
function listExaminedKeys({ gte, lt, reverse }: ReplicaScan, { scannedTo }: ReplicaPage): string[] {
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
    /** Records that `who` has seen a write. It must not be older than `minimum`. */
    const observe = (who: string, key: string, write: number, minimum: number): void => {
      if (write < minimum)
        problems.push(`seed ${seed}: a ${who} of ${key} has ${write} after ${minimum}`);
      seen.set(key, Math.max(write, seen.get(key) ?? 0));
    };
    const closedGates = new Map<(typeof GATES)[number], () => void>();
    const openGate = (gate: (typeof GATES)[number]): void => {
      disk[gate] = undefined;
      closedGates.get(gate)?.();
      closedGates.delete(gate);
    };
    const pending: Promise<unknown>[] = [];
    for (let step = 1; step <= STEPS; step++) {
      const name = pick(KEYS);
      const key = bytes(name);
      // The shares: 15% writes, 20% reads, 30% scans, 20% toggles of a gate, and 1% each of failed
      // commits, sweeps and waits for the store to be reopened.
      const roll = random.fraction();
      if (roll < 0.15) {
        const call = applyCall(key, recordOf(key, step), {}, ({ kind }) => {
          // Once a write is acknowledged, later readers must see at least that write.
          if (kind === 'applied' || kind === 'kept') observe('write', name, step, /* minimum */ 0);
        });
        replica.apply(call, 0);
      } else if (roll < 0.35) {
        const minimum = seen.get(name) ?? 0;
        const part = random.fraction() < 0.5 ? 'record' : 'header';
        const call: ReadCall = {
          ...readCall(key),
          onRead: (_slot, answer) => {
            if (answer.kind === 'found') observe('read', name, stampedAt(answer.header), minimum);
            else if (answer.kind === 'absent') observe('read', name, /* write */ 0, minimum);
          },
        };
        replica.read(call, 0, part);
      } else if (roll < 0.65) {
        const range = scanOf(pick(RANGES));
        const before = new Map(seen);
        const scan = async (): Promise<void> => {
          const page = await replica.scan(range, Infinity);
          if (page.kind !== 'page') return;
          const found = new Map(
            page.entries.map((entry) => [
              Buffer.from(entry.key).toString(),
              stampedAt(entry.record),
            ]),
          );
          expect(found.size).toBe(page.entries.length);
          for (const scannedKey of listExaminedKeys(range, page)) {
            observe('page', scannedKey, found.get(scannedKey) ?? 0, before.get(scannedKey) ?? 0);
          }
        };
        pending.push(scan());
      } else if (roll < 0.85) {
        const gate = pick(GATES);
        if (closedGates.has(gate)) openGate(gate);
        else closedGates.set(gate, closeGate(disk, gate));
      } else if (roll < 0.86) {
        // Only every third history has failed commits. Their batch is on disk ('written') or not.
        if (seed % 3 === 0) disk.failNextCommit = random.fraction() < 0.5 ? 'written' : 'lost';
      } else if (roll < 0.87) {
        pending.push(
          replica.sweeper
            .sweep(partitionOf(hashKey(key, /* keyGroups */ false)), PLAIN_SWEEP)
            .catch(() => undefined),
        );
      } else if (roll < 0.88) await time.advance(1_100);
      if (random.fraction() < 0.6) await time.runReady();
    }
    for (const gate of GATES) openGate(gate);
    // Long enough for the store to be reopened, and for all calls to end.
    await time.advance(5_000);
    await Promise.all(pending);
    expect(problems).toEqual([]);
  }
});
