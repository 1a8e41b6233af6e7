// Tests `GroupCommit` by itself. group-commit.test.ts tests it as part of a replica.
//
// `recordAt(n)` builds a record whose version has the time n. A write is `applied`, or `kept` if
// the record on disk is at least as new. A `refused` call has had no effect (the outcome `none`),
// and a `failed` call may have had one (`unknown`). `closeGate(disk)` blocks commits until the
// function that it returns is called. `failNextCommit` makes a commit report an error, with its
// batch either `written` or `lost`. `known` is the replica's in-memory view of its records.

import { describe, expect, test, vi } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { headerOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import type { PrepareResponse, ReplicaFailure } from '../../../src/io/messages/peer.js';
import type { DiskMeter } from '../../../src/io/observations.js';
import { silentLog, type LogFields } from '../../../src/io/ports/log.js';
import type { StoreBatch } from '../../../src/io/ports/store.js';
import { DEFAULT_QUEUE_BOUNDS } from '../../../src/replica/commit/apply-queue.js';
import { GroupCommit } from '../../../src/replica/commit/group-commit.js';
import { CORRUPT, DEADLINE_PASSED, refused, STOPPING } from '../../../src/replica/failure.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import type { Snapshots } from '../../../src/replica/snapshots/snapshots.js';
import { recordKey, segmentEntryKey } from '../../../src/replica/store/layout.js';
import { ReopeningStore } from '../../../src/replica/store/reopening-store.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { at, KEY, KEY_HASH, createKnownRecords, recordAt } from './commit-fixtures.js';
import { closeGate, createFaultyDisk } from './faulty-disk.js';
import { applyCall, bytes, type ApplyChoices } from './fixtures.js';

const META = bytes('meta');
const MOVED = refused('PLACEMENT_CHANGED', 'moved');

/** Starts a group commit whose queue takes two calls, and which refuses the placement version 2. */
async function startGroupCommit() {
  const time = createVirtualTime();
  const disk = createFaultyDisk();
  const store = await ReopeningStore.open(disk);
  const known = createKnownRecords(store, time);
  const promises = new PromisedBallots(/* keyGroups */ false);
  const logged: unknown[] = [];
  const log = ({ event }: LogFields): void => void logged.push(event);
  const commit = new GroupCommit({
    store,
    known,
    promises,
    horizons: new HorizonTable(),
    nodeId: 'n1',
    mayPredateStart: () => false,
    clock: time.clock,
    timers: time.timers,
    log: { ...silentLog, info: log, warn: log, error: log },
    bounds: { ...DEFAULT_QUEUE_BOUNDS, queueCalls: 2 },
    commitCounter: 0,
  });
  commit.start({
    recheck: ({ placementVersion }) => (placementVersion === 2 ? MOVED : undefined),
    mayStage: () => true,
    checkPlacement: () => undefined,
  });
  await time.runReady();

  /** Sends a write of KEY. Returns the array that receives its response. */
  function write(wallMs: number, choices?: ApplyChoices) {
    const call = applyCall(KEY, recordAt(wallMs), choices);
    const refusal = commit.apply(call, /* slot */ 0);
    return refusal ? [refusal] : call.answers;
  }

  /** Like `write`, for a Paxos prepare whose ballot has this time. */
  function prepare(wallMs: number): (PrepareResponse | ReplicaFailure)[] {
    const answers: PrepareResponse[] = [];
    const ballots = { ballot: encodeVersion(at(wallMs)), above: NO_BYTES, known: NO_BYTES };
    const onPrepared = (_: number, answer: PrepareResponse): void => void answers.push(answer);
    const refusal = commit.prepare({ ...applyCall(KEY, NO_BYTES), ...ballots, onPrepared }, 0);
    return refusal ? [refusal] : answers;
  }

  /**
   * Runs all work that is ready. Returns for each promise 'done', 'waits', or the code and outcome
   * of its error, such as `STORE_FAILED unknown`.
   */
  async function outcomesOf(all: readonly Promise<unknown>[]): Promise<string[]> {
    const outcomes = all.map(() => 'waits');
    for (const [i, promise] of all.entries()) {
      promise.then(
        () => (outcomes[i] = 'done'),
        ({ code, outcome }: KvError) => (outcomes[i] = `${code} ${outcome}`),
      );
    }
    await time.runReady();
    return outcomes;
  }

  const outcomeOf = async (promise: Promise<unknown>) => (await outcomesOf([promise]))[0];

  return {
    time,
    disk,
    store,
    known,
    promises,
    logged,
    commit,
    write,
    prepare,
    outcomeOf,
    outcomesOf,
  };
}

const putMeta = (batch: StoreBatch): void => void batch.put(META, KEY);

describe('the group commit', () => {
  test('counts the records that it applies, keeps and finds corrupt', async () => {
    const { time, disk, known, commit, write } = await startGroupCommit();
    for (const wallMs of [2, 1, 1]) {
      write(wallMs);
      expect(commit.waiting).toBe(1);
      await time.runReady();
    }
    // Replace the record with garbage, and make the next write read it from disk.
    await disk.store.batch().put(recordKey(KEY), META).commit({ sync: true });
    known.invalidate(KEY, KEY_HASH);
    const answers = write(3);
    await time.runReady();
    expect(answers).toEqual([CORRUPT]);
    expect(commit).toMatchObject({ applied: 1, kept: 2, corrupt: 1, commitCounter: 1 });
  });

  test.each([
    [{ deadlineMs: 0 }, DEADLINE_PASSED],
    [{ placementVersion: 2 }, MOVED],
  ])(
    'refuses a call that is no longer valid when it leaves the queue: %j',
    async (choices, refusal) => {
      const { time, disk, write } = await startGroupCommit();
      const answers = write(1, choices);
      await time.runReady();
      expect([answers, disk.commits]).toEqual([[refusal], 0]);
    },
  );

  test('syncs several prepares in one batch, and ends their promise with a record at its ballot', async () => {
    const { time, disk, promises, write, prepare } = await startGroupCommit();
    // The third prepare does not fit into the queue.
    const answers = [prepare(5), prepare(6), prepare(7)];
    await time.runReady();
    const promised = { kind: 'promised' };
    expect(answers.flat()).toMatchObject([promised, promised, { code: 'OVERLOADED' }]);
    const below = write(4);
    await time.runReady();
    expect([below, disk.commits]).toMatchObject([[{ kind: 'refused' }], 1]);
    write(6);
    await time.runReady();
    expect(promises.size).toBe(0);
  });

  test('reports each phase to its meter and the snapshots, and measures how long a group takes', async () => {
    const { time, disk, store, known, commit, write } = await startGroupCommit();
    const phaseLog: string[] = [];
    const logPhase =
      (name: string) =>
      (value?: object | number | boolean): void =>
        void phaseLog.push(typeof value === 'object' ? name : `${name}(${String(value ?? '')})`);
    const [onWorkQueued, onCommitStarted, onLookupDone, onCommitEnded] = [
      'queued',
      'began',
      'lookedUp',
      'ended',
    ].map(logPhase);
    store.meter = {
      onWorkQueued,
      onCommitStarted,
      onLookupDone,
      onCommitEnded,
      timeRead: (reading) => reading,
    } as DiskMeter;
    known.snapshots = { beforeBatch: logPhase('snapshots') } as unknown as Snapshots;
    const open = closeGate(disk);
    write(2);
    await time.advance(30);
    // `times` judges the disk as a caller judges a node. The argument is the current time.
    expect(commit.times.isSilent(30)).toBe(true);
    open();
    await time.runReady();
    expect([commit.times.isSilent(1_000), commit.times.typicalMs]).toEqual([false, 30]);
    write(1);
    await time.runReady();
    const phases = 'queued() began(1) lookedUp() snapshots';
    // `ended` says whether anything was written. The second write is older than the record on disk.
    expect(phaseLog.join(' ')).toBe(`${phases} ended(true) ${phases} ended(false)`);
  });

  test('responds to the calls that it has accepted when it stops, and refuses later ones', async () => {
    const { disk, known, commit, write, prepare, outcomeOf } = await startGroupCommit();
    const open = closeGate(disk);
    const accepted = write(1);
    const stopped = commit.stop();
    expect([write(2), prepare(3)]).toEqual([[STOPPING], [STOPPING]]);
    expect(await outcomeOf(commit.putMeta(META, KEY))).toBe('UNAVAILABLE none');
    expect(await outcomeOf(stopped)).toBe('waits');
    open();
    expect([await stopped, accepted]).toEqual([true, [{ kind: 'applied' }]]);
    // The key index no longer counts as loaded after the stop.
    expect(known.indexLoader.isComplete).toBe(false);
  });
});

describe('a metadata change', () => {
  test('is written once', async () => {
    const { disk, store, commit, outcomeOf } = await startGroupCommit();
    expect(await outcomeOf(commit.putMeta(META, KEY))).toBe('done');
    expect([await store.get(META), disk.commits]).toEqual([KEY, 1]);
  });

  test.each([
    [new KvError('REFUSED', 'no'), 'REFUSED none'],
    [new Error('no'), 'STORE_FAILED none'],
  ])('has no effect if it throws %s', async (error, end) => {
    const { disk, commit, outcomeOf } = await startGroupCommit();
    const change = commit.addToNextBatch(() => {
      throw error;
    });
    // No batch was committed, and one was discarded.
    expect([await outcomeOf(change), disk.commits, disk.discarded]).toEqual([end, 0, 1]);
    expect(commit.problem).toBeUndefined();
  });
});

describe('an exclusive task', () => {
  test('removes a record with its segment index entry, and updates memory only after the sync', async () => {
    const { time, disk, store, known, commit, write, outcomeOf } = await startGroupCommit();
    write(1);
    await time.runReady();
    const stored = () => store.getMany([recordKey(KEY), segmentEntryKey(KEY_HASH, KEY)]);
    expect(await stored()).not.toContain(undefined);
    const open = closeGate(disk);
    const header = headerOf(recordAt(1));
    const task = commit.runExclusive(async (batch) => commit.remove(batch, KEY, KEY_HASH, header));
    expect([await outcomeOf(task), known.isRemoving, known.mayHave(KEY)]).toEqual([
      'waits',
      true,
      true,
    ]);
    open();
    expect([await outcomeOf(task), known.isRemoving, known.mayHave(KEY)]).toEqual([
      'done',
      false,
      false,
    ]);
    expect(await stored()).toEqual([undefined, undefined]);
  });

  test.each([
    ['adds nothing', () => Promise.resolve(), 'done'],
    ['throws', () => Promise.reject(new KvError('REFUSED', 'no')), 'REFUSED none'],
  ])('that %s writes nothing', async (_, run, end) => {
    const { disk, commit, outcomeOf } = await startGroupCommit();
    expect([await outcomeOf(commit.runExclusive(run)), disk.commits, disk.discarded]).toEqual([
      end,
      0,
      1,
    ]);
  });

  test('whose sync fails does not update memory, and the change queued with it has no effect', async () => {
    const { disk, commit, outcomesOf } = await startGroupCommit();
    const onDone = vi.fn();
    disk.failNextCommit = 'lost';
    const task = commit.runExclusive(async (batch) => {
      putMeta(batch);
      return onDone;
    });
    const outcomes = await outcomesOf([task, commit.addToNextBatch(putMeta)]);
    expect(outcomes).toEqual(['STORE_FAILED unknown', 'STORE_FAILED none']);
    expect([onDone.mock.calls, disk.commits]).toEqual([[], 1]);
  });
});

describe('a failed sync', () => {
  test('gives its own calls an unknown outcome, and refuses all queued calls without running them', async () => {
    const { time, disk, known, logged, commit, write, prepare, outcomesOf } =
      await startGroupCommit();
    const open = closeGate(disk);
    disk.failNextCommit = 'written';
    const own = [write(1), prepare(2)];
    const ownChange = commit.addToNextBatch(putMeta);
    await time.runReady();
    const waiting = [write(3), prepare(4)];
    const never = vi.fn(() => Promise.resolve());
    const others = [commit.addToNextBatch(() => void never()), commit.runExclusive(never)];
    open();
    const outcomes = await outcomesOf([ownChange, ...others]);
    expect(outcomes).toEqual(['STORE_FAILED unknown', 'STORE_FAILED none', 'STORE_FAILED none']);
    const kinds = [...own, ...waiting].flat().map(({ kind }) => kind);
    expect(kinds).toEqual(['failed', 'failed', 'refused', 'refused']);
    expect([never.mock.calls, logged]).toEqual([[], ['disk.failed', 'disk.recovered']]);
    // The batch was written after all.
    expect([commit.commitCounter, known.header(KEY, KEY_HASH)]).toEqual([1, headerOf(recordAt(1))]);
  });

  test('is followed by an attempt to reopen the store every second, and each reason for failing is logged once', async () => {
    const { time, disk, known, logged, commit, write, prepare } = await startGroupCommit();
    // Reopening fails first for lack of space, and then twice with an I/O error.
    Object.assign(disk, { failNextCommit: 'lost', hasSpace: false, openFailures: 2 });
    write(1);
    await time.advance(1_000);
    expect([write(2), prepare(3)].flat()).toMatchObject([
      { message: commit.problem },
      { code: 'STORE_FAILED' },
    ]);
    expect(known.trees.ready).toBe(false);
    disk.hasSpace = true;
    await time.advance(3_000);
    // Each of the two reasons why reopening failed is logged as `disk.full`.
    expect(logged).toEqual(['disk.failed', 'disk.full', 'disk.full', 'disk.recovered']);
    expect([commit.problem, known.trees.ready]).toEqual([undefined, true]);
  });
});
