// Property tests of the Paxos promises on disk. They run random sequences of prepares, accepts,
// horizons, data loss, failed commits and crashes against one replica.
//
// `ballotAt(n)` and `recordOf(key, n)` have the same version. A promise *ends* when the key's
// record or its committed horizon reaches the ballot. A fault makes the next commit report an
// error, with its batch `written` or `lost`, or makes the next `put` into a batch throw. Promises
// are stored in *entries*, which `entriesIn` lists.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { versionOf } from '../../../src/core/records/record.js';
import type { PrepareResponse, PrepareCall } from '../../../src/io/messages/peer.js';
import { closeGate, createFaultyDisk, type FaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  openTestReplica,
  prepareOne,
  recordOf,
  START_WALL_MS,
  type TestReplica,
} from './fixtures.js';
import { timeOfBallot, ballotAt, entriesIn, KEYS } from './promise-fixtures.js';
import { crash } from './tree-fixtures.js';

interface TestPrepare extends PrepareCall {
  readonly answers: PrepareResponse[];
}

function prepareCall(key: Uint8Array, atMs: number): TestPrepare {
  const none = new Uint8Array(0);
  const answers: PrepareResponse[] = [];
  return {
    key,
    keyHash: hashKey(key, /* keyGroups */ false),
    ballot: ballotAt(atMs),
    above: none,
    known: none,
    deadlineMs: Number.POSITIVE_INFINITY,
    placementVersion: 1,
    traceparent: none,
    answers,
    onPrepared: (_, answer) => void answers.push(answer),
  };
}

/** Opens a replica, and advances the clock so that the horizons of the tests lie in the past. */
async function open(disk: FaultyDisk): Promise<TestReplica> {
  const node = await openTestReplica(disk, { horizonLagMs: 0 });
  await node.time.advance(10_000);
  return node;
}

/**
 * Returns for each key the time of its promised ballot, and whether its record is in doubt. The
 * time is 0 if there is no promise above the committed horizon.
 */
function listEnforced({ replica }: TestReplica): readonly (readonly [number, boolean])[] {
  return KEYS.map((key) => {
    const keyHash = hashKey(key, false);
    const ballot = timeOfBallot(replica.promises.of(key, keyHash));
    if (ballot <= timeOfBallot(replica.horizons.of(partitionOf(keyHash)).committed))
      return [0, false];
    return [ballot, replica.promises.checkNotInDoubt({ key, keyHash }) !== undefined];
  });
}

/** Returns the time of the key's record, or 0 if it has none. It works for keys in doubt too. */
async function storedTimeOf(node: TestReplica, key: Uint8Array): Promise<number> {
  const page = await node.replica.whileRebuilding.scan(
    {
      gte: key,
      lt: Buffer.concat([key, Buffer.of(0)]),
      reverse: false,
      limit: 1,
      maxBytes: 1_000,
      partitions: new Uint8Array(32).fill(0xff),
      whole: new Uint8Array(32).fill(0xff),
      asDigest: false,
      placementVersion: 1,
    },
    Number.POSITIVE_INFINITY,
  );
  if (page.kind !== 'page') throw new Error(page.message);
  const record = page.entries[0]?.record;
  return record === undefined ? 0 : versionOf(record).wallMs - START_WALL_MS;
}

async function commitHorizon(node: TestReplica, key: Uint8Array, atMs: number): Promise<void> {
  const { replica, time } = node;
  const request = { partition: partitionOf(hashKey(key, false)), horizon: ballotAt(atMs) };
  const done = (async () => {
    const promised = await replica.horizons.promise(request);
    if (promised.kind !== 'reply') return;
    const sealed = await replica.horizons.seal({ ...request, changeCount: promised.changeCount });
    if (sealed.kind === 'reply') {
      await replica.horizons.commit({ ...request, promised: request.horizon });
    }
  })();
  await time.runReady();
  await done;
}

/**
 * The replica loses its data, accepts a copy below a promise of another replica, and then adopts
 * that promise.
 */
async function loseDataAndAdopt(node: TestReplica, key: Uint8Array, atMs: number): Promise<void> {
  const { replica, time } = node;
  const { promiseTransfer } = replica;
  promiseTransfer.suspend();
  await applyOne(node, key, recordOf(key, atMs - 1), { source: 'copy' });
  const adopted = promiseTransfer.adopt([{ key, ballot: ballotAt(atMs) }]).catch(() => {});
  await time.runReady();
  await adopted;
}

type CallKind = 'prepare' | 'accept';

type Event =
  | {
      readonly kind: 'group';
      readonly calls: readonly (readonly [kind: CallKind, key: number, atMs: number])[];
    }
  | { readonly kind: 'horizon' | 'data loss'; readonly key: number; readonly atMs: number }
  | { readonly kind: 'restart' }
  | { readonly kind: 'fault'; readonly fault: 'written' | 'lost' | 'put' };

const keyIndex = fc.nat({ max: KEYS.length - 1 });
const ballotTime = fc.integer({ min: 1, max: 60 });
const group: fc.Arbitrary<Event> = fc.record({
  kind: fc.constant('group' as const),
  calls: fc.array(fc.tuple(fc.constantFrom<CallKind>('prepare', 'accept'), keyIndex, ballotTime), {
    minLength: 1,
    maxLength: 6,
  }),
});
const faultlessEvents: readonly fc.Arbitrary<Event>[] = [
  group,
  group,
  group,
  fc.record({
    kind: fc.constantFrom('horizon' as const, 'data loss' as const),
    key: keyIndex,
    atMs: ballotTime,
  }),
  fc.constant({ kind: 'restart' as const }),
];
const faultEvent: fc.Arbitrary<Event> = fc.record({
  kind: fc.constant('fault' as const),
  fault: fc.constantFrom('written' as const, 'lost' as const, 'put' as const),
});

/** One run of events: the replica, and what it has been asked and has promised so far. */
class Run {
  /**
   * For each key, the highest ballot that was answered as promised, and the highest one that was
   * requested.
   */
  readonly answered = KEYS.map(() => 0);
  readonly asked = KEYS.map(() => 0);

  private constructor(
    readonly disk: FaultyDisk,
    public node: TestReplica,
  ) {}

  static async begin(): Promise<Run> {
    const disk = createFaultyDisk();
    return new Run(disk, await open(disk));
  }

  async restart(): Promise<void> {
    await crash(this.disk);
    this.repairDisk();
    this.node = await open(this.disk);
  }

  repairDisk(): void {
    this.disk.failNextCommit = undefined;
    this.disk.failNextPut = false;
  }

  async play(event: Event): Promise<void> {
    if (event.kind === 'group') await this.#group(event.calls);
    else if (event.kind === 'fault') {
      if (event.fault === 'put') this.disk.failNextPut = true;
      else this.disk.failNextCommit = event.fault;
    } else if (event.kind === 'horizon') {
      await commitHorizon(this.node, KEYS[event.key] as Buffer, event.atMs);
    } else if (event.kind === 'data loss') {
      this.asked[event.key] = Math.max(this.asked[event.key] as number, event.atMs);
      await loseDataAndAdopt(this.node, KEYS[event.key] as Buffer, event.atMs);
    } else await this.restart();
  }

  async #group(
    calls: readonly (readonly [kind: CallKind, key: number, atMs: number])[],
  ): Promise<void> {
    const { replica, time } = this.node;
    const prepares: (readonly [number, number, TestPrepare])[] = [];
    for (const [kind, at, ms] of calls) {
      const key = KEYS[at] as Buffer;
      if (kind === 'prepare') {
        const call = prepareCall(key, ms);
        this.asked[at] = Math.max(this.asked[at] as number, ms);
        prepares.push([at, ms, call]);
        replica.prepare(call, 0);
      } else replica.apply(applyCall(key, recordOf(key, ms), { source: 'accept' }), 0);
    }
    await time.runReady();
    for (const [at, ms, { answers }] of prepares) {
      if (answers[0]?.kind !== 'promised') continue;
      this.answered[at] = Math.max(this.answered[at] as number, ms);
    }
  }
}

describe('promises on disk', () => {
  test('are the same after a crash, including their in-doubt flags', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.array(fc.oneof(...faultlessEvents), { maxLength: 40 }),
        async (events) => {
          const run = await Run.begin();
          for (const event of events) {
            const before = listEnforced(run.node);
            await run.play(event);
            if (event.kind === 'restart') expect(listEnforced(run.node)).toEqual(before);
          }
        },
      ),
      { numRuns: 100, seed: 1 },
    );
  });

  test('are after crashes and failed commits at least as high as any acknowledged ballot, and no higher than any requested one', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.array(fc.oneof(...faultlessEvents, faultEvent), { maxLength: 60 }),
        async (events) => {
          const run = await Run.begin();
          for (const event of events) {
            await run.play(event);
            if (event.kind !== 'restart') continue;
            const { node, answered, asked } = run;
            for (const [i, [ballot]] of listEnforced(node).entries()) {
              const key = KEYS[i] as Buffer;
              const horizon = timeOfBallot(
                node.replica.horizons.of(partitionOf(hashKey(key, false))).committed,
              );
              const reachedMs = Math.max(await storedTimeOf(node, key), horizon);
              expect(Math.max(ballot, reachedMs)).toBeGreaterThanOrEqual(answered[i] as number);
              expect(ballot).toBeLessThanOrEqual(asked[i] as number);
              if (ballot > 0) expect(ballot).toBeGreaterThan(reachedMs);
            }
          }
        },
      ),
      { numRuns: 100, seed: 2 },
    );
  });

  test('are all deleted once each has ended, whatever failed in between', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.array(fc.oneof(...faultlessEvents, faultEvent), { maxLength: 60 }),
        async (events) => {
          const run = await Run.begin();
          for (const event of events) await run.play(event);
          // Ballots have times up to 60, so records at 100 end all promises.
          run.repairDisk();
          await run.node.time.advance(10_000);
          for (const key of KEYS) {
            const applied = await applyOne(run.node, key, recordOf(key, 100), { source: 'accept' });
            expect(applied).toMatchObject({ kind: 'applied' });
          }
          // One more commit deletes the entries of the promises that have just ended.
          const last = bytes('last');
          await applyOne(run.node, last, recordOf(last, 1));
          expect(run.node.replica.promises.size).toBe(0);
          expect(await entriesIn(run.disk.store)).toEqual([]);
        },
      ),
      { numRuns: 100, seed: 3 },
    );
  });

  test('survive a crash with their raised ballot, even if the commit that first wrote it failed', async () => {
    for (const fault of ['lost', 'written'] as const) {
      const disk = createFaultyDisk();
      const node = await open(disk);
      const [key, other] = KEYS as [Buffer, Buffer];
      await prepareOne(node, key, ballotAt(10));
      disk.failNextCommit = fault;
      expect(await prepareOne(node, key, ballotAt(20))).toMatchObject({ code: 'STORE_FAILED' });
      // Further commits, which write the pending promise and delete outdated entries.
      for (const ms of [1, 2, 3]) await applyOne(node, other, recordOf(other, ms));
      await crash(disk);
      const after = await open(disk);
      expect(listEnforced(after)[0]).toEqual([20, false]);
      expect(await entriesIn(disk.store)).toHaveLength(1);
    }
  });

  test('that a failed batch left out are written by a later one, and stay', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    const [key, other] = KEYS as [Buffer, Buffer];
    disk.failNextPut = true;
    expect(await prepareOne(node, key, ballotAt(10))).toMatchObject({ code: 'STORE_FAILED' });
    expect(await prepareOne(node, key, ballotAt(20))).toMatchObject({ kind: 'promised' });
    for (const ms of [1, 2, 3]) await applyOne(node, other, recordOf(other, ms));
    await crash(disk);
    expect(listEnforced(await open(disk))[0]).toEqual([20, false]);
  });

  test('that a horizon has passed leave memory at once, and the disk with the next commit', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    const [key, other] = KEYS as [Buffer, Buffer];
    await prepareOne(node, key, ballotAt(10));
    await commitHorizon(node, key, 10);
    expect(node.replica.promises.size).toBe(0);
    await applyOne(node, other, recordOf(other, 1));
    expect(await entriesIn(disk.store)).toEqual([]);
  });

  test('are lost in a crash only if their batch was in flight and unacknowledged', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    const [key] = KEYS as [Buffer];
    const first = prepareCall(key, 10);
    node.replica.prepare(first, 0);
    await node.time.runReady();
    // Block all further commits.
    closeGate(disk);
    const second = prepareCall(key, 20);
    node.replica.prepare(second, 0);
    await node.time.runReady();
    await crash(disk);
    disk.commitGate = undefined;
    const after = await open(disk);
    expect([first.answers.length, second.answers.length]).toEqual([1, 0]);
    expect(listEnforced(after)[0]).toEqual([10, false]);
  });
});
