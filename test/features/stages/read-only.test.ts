// Reads must go on while no disk can be written. A replica that knows that a stage has committed
// therefore serves its records from memory, without waiting for the release. The tests of a
// *salvage* check the scan of `kvctl export --salvage`, which repairs nothing and skips undecided
// stages. A request with the `zone` a, b or c prefers n1, n2 or n3 as its coordinator.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `sim.store` writes a record directly to the
//   given replicas.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test, vi } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { ScanOptions } from '../../../src/client/api/types/options.js';
import { scanEntries, viewOf } from '../../../src/client/internal.js';
import { ScanOperation } from '../../../src/coordinator/scans/scan-operation.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { SimDisk } from '../../sim/world/disk.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { around, pauseBeforeDecision, refusals } from '../transactions/interference.js';
import { ALL, KEYS, NEW, setUpUpdate } from './safeguards.js';
import {
  commit,
  commitUnreleased,
  holdBack,
  onNodes,
  pauseRecovery,
  read,
  stagedOn,
  transactionOf,
  type Transaction,
} from './scenes.js';

/** Fits in a stage, whose limit is 1 MiB. */
const LARGE_VALUE_BYTES = 900_000;
const SLOW_READ_MS = 150;
/** Long enough for a replica to handle a call, or to find a damaged record. */
const NOTICE_MS = 10;
/** Advances the clock, so that the next version is later than all earlier ones. */
const CLOCK_TICK_MS = 2;

const FAULTS = {
  'are full': (sim) => ALL.forEach((id) => (sim.machine(id).disk.full = true)),
  hang: (sim) => ALL.forEach((id) => (sim.machine(id).disk.hangs = 'writes')),
} satisfies Record<string, (sim: SimCluster) => void>;

/** Commits, and lets all disks fail before the releases arrive. */
async function commitThenFail(
  sim: SimCluster,
  transaction: Transaction,
  fault: (sim: SimCluster) => void = FAULTS['are full'],
): Promise<void> {
  const releases = holdBack(sim, 'release');
  expect(await commit(sim, 'n1', transaction)).toBe('applied');
  await sim.until(() => releases.calls.length === 3);
  fault(sim);
  void releases.deliver();
  await sim.sleep(NOTICE_MS);
}

async function listOf(entries: ReturnType<typeof scanEntries<string>>): Promise<string[]> {
  const lines = [];
  for await (const { keyText, value } of entries) lines.push(`${keyText}=${value}`);
  return lines;
}

/** Delays every single-key read on this node's replica. */
function slowReads(sim: SimCluster, id: string): void {
  around(LocalReplica, 'read', (start, given, { nodeId }) =>
    nodeId === id ? void sim.sleep(SLOW_READ_MS).then(() => start(...given)) : start(...given),
  );
}

const salvage = (kv: Kv<string>) => listOf(scanEntries(viewOf(kv), {}, 'salvage'));

describe.each(Object.entries(FAULTS))('while all disks %s', (_, fault) => {
  test('scans of any level, direction and page size see a committed stage', () =>
    onNodes('abc', async (sim) => {
      const kv = await sim.connect();
      for (const key of 'bdf') await sim.store(ALL, key, 'old');
      await sim.sleep(CLOCK_TICK_MS);
      const writes = { a: 'new', b: undefined, c: 'new', d: 'new', g: 'new' };
      await commitThenFail(sim, transactionOf(sim, writes), fault);
      const expected = ['a=new', 'c=new', 'd=new', 'f=old', 'g=new'];
      for (const consistency of ['ONE', 'QUORUM', 'ALL'] as const) {
        for (const pageSize of [1, 2, 100]) {
          const options: ScanOptions = { consistency, pageSize };
          expect(await listOf(kv.scan(options))).toEqual(expected);
          expect(await listOf(kv.scan({ ...options, reverse: true }))).toEqual(
            expected.toReversed(),
          );
        }
        expect(await kv.count('', { consistency })).toBe(5);
        expect(await kv.getMany(['b', 'd'], { consistency })).toEqual([undefined, 'new']);
      }
      expect(await listOf(kv.scan({ gte: 'b', lt: 'g' }))).toEqual(expected.slice(1, -1));
      expect(stagedOn(sim)).toBe('n1 n2 n3');
    }));

  test('a get sees a committed stage whose release shares its batch with a later write', () =>
    onNodes('abc', async (sim) => {
      await commitThenFail(sim, await setUpUpdate(sim), () => {
        fault(sim);
        queueMicrotask(() => ALL.forEach((id) => void sim.store([id], 'a', 'later')));
      });
      const [write] = sim.node('n1').replica.stages.list()[0]?.writes ?? [];
      // `isSuperseded` confirms that the later write to `a` did share the batch of n1's release.
      expect([write?.isSuperseded, await read(sim, 'n1', KEYS)]).toEqual([true, NEW]);
    }));
});

test('a page ends early if staged values would make it exceed its size limit', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    const keys = Array.from('abcdef');
    const releases = holdBack(sim, 'release');
    pauseRecovery();
    for (const key of keys)
      expect(
        await commit(sim, 'n1', transactionOf(sim, { [key]: key.repeat(LARGE_VALUE_BYTES) })),
      ).toBe('applied');
    await sim.until(() => releases.calls.length === 3 * keys.length);
    FAULTS['are full'](sim);
    await releases.deliver();
    const scan = vi.spyOn(sim.node('n1').replica, 'scan');
    const found = await listOf(kv.scan({ zone: 'a' }));
    // Each line is `a=aaa...`: two characters more than the value.
    expect(found.map((line) => `${line.slice(0, 3)} ${line.length}`)).toEqual(
      keys.map((key) => `${key}=${key} ${LARGE_VALUE_BYTES + 2}`),
    );
    // The scan has needed at least one page per value.
    expect(scan.mock.calls.length).toBeGreaterThanOrEqual(keys.length);
  }));

test('a replica still serves a committed stage after reopening its store for several failed syncs', () =>
  onNodes('abc', async (sim) => {
    // With a `failureChance` of 1, a disk rejects every batch, and stores none of it.
    around(SimDisk, 'commit', (write, given, disk) =>
      disk.failureChance === 1 ? Promise.reject(new StoreError('failed', 'EIO')) : write(...given),
    );
    await commitThenFail(sim, await setUpUpdate(sim), () =>
      ALL.forEach((id) => (sim.machine(id).disk.failureChance = 1)),
    );
    // A replica calls `reset` to reload its stages each time that it reopens its store.
    const reset = vi.spyOn(sim.node('n1').replica.stages, 'reset');
    await sim.until(() => reset.mock.calls.length > 2);
    await sim.until(() => ALL.every((id) => sim.node(id).replica.problem === undefined));
    expect(await read(sim, 'n1', KEYS)).toEqual(NEW);
  }));

test.each([{ slow: 'no node' }, { slow: 'n1' }])(
  'a get succeeds although full disks refuse its read repair, while $slow is slow',
  ({ slow }) =>
    onNodes('abc', async (sim) => {
      await sim.store(['n1', 'n2'], 'a', 'missed by n3');
      await sim.store(['n1', 'n3'], 'b', 'missed by n2');
      FAULTS['are full'](sim);
      // A failed write makes each replica notice that its disk is full.
      for (const id of ALL) await sim.store([id], 'other', 'fails');
      slowReads(sim, slow);
      for (const id of ALL)
        expect(await read(sim, id, KEYS)).toEqual(['missed by n3', 'missed by n2']);
    }),
);

test('a salvage waits for a slow replica rather than save an older value', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await sim.store(ALL, 'a', 'old');
    await sim.store(['n1', 'n3'], 'a', 'acknowledged');
    sim.machine('n3').crash(/* powerLoss */ true);
    FAULTS['are full'](sim);
    slowReads(sim, 'n1');
    expect(await salvage(kv.with({ zone: 'b' }))).toEqual(['a=acknowledged']);
  }));

test('a salvage that waits for a slow replica does not wait for its undecided stage', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await sim.store(ALL, 'a', 'old');
    await sim.store(['n1', 'n3'], 'a', 'acknowledged');
    await sim.sleep(CLOCK_TICK_MS);
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'undecided' }));
    sim.machine('n1').crash(/* powerLoss */ true);
    FAULTS['are full'](sim);
    resume();
    slowReads(sim, 'n3');
    const scan = vi.spyOn(ScanOperation.prototype, 'start');
    expect(await salvage(kv.with({ zone: 'b' }))).toEqual(['a=acknowledged']);
    // The first attempt has succeeded, so the SDK has not had to retry the scan.
    expect(scan).toHaveBeenCalledOnce();
  }));

test.each(['older', 'absent'])(
  'a salvage does not take an %s record in place of a damaged one',
  (stale) =>
    onNodes('abc', async (sim) => {
      const kv = await sim.connect();
      if (stale === 'older') await sim.store(ALL, 'a', 'old');
      await sim.store(['n1', 'n2'], 'a', 'acknowledged');
      sim.machine('n2').crash(/* powerLoss */ true);
      FAULTS['are full'](sim);
      sim.damage('n1', 'a');
      await sim.sleep(NOTICE_MS);
      for (const zone of 'ac')
        await expect(salvage(kv.with({ zone }))).rejects.toMatchObject({ code: 'RECORD_CORRUPT' });
    }),
);

test('a salvage saves a damaged record from the replicas that agree on it', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await sim.store(ALL, 'a', 'value');
    FAULTS['are full'](sim);
    sim.damage('n1', 'a');
    await sim.sleep(NOTICE_MS);
    for (const zone of 'abc') expect(await salvage(kv.with({ zone }))).toEqual(['a=value']);
  }));

test('a salvage does not wait for the decision of an intent that one replica lacks', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    const update = await setUpUpdate(sim);
    // The commit uses intents, and pauses once they are placed. n3 refuses the intent for `a`.
    const gate = pauseBeforeDecision();
    refusals().writes.add('n3 a');
    void commit(sim, 'n1', update);
    await sim.until(() => gate.isReached);
    FAULTS['are full'](sim);
    for (const zone of 'abc')
      expect(await salvage(kv.with({ zone, consistency: 'ALL' }))).toEqual(['a=old', 'b=old']);
  }));

test('a LOCAL_QUORUM read sees a committed stage that cannot be released', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ consistency: 'LOCAL_QUORUM', zone: 'b' });
    await commitThenFail(sim, await setUpUpdate(sim));
    expect(await read(sim, 'n1', KEYS, { level: 'LOCAL_QUORUM', zone: 'b' })).toEqual(NEW);
    expect(await listOf(kv.scan())).toEqual(['a=new', 'b=new']);
  }));

test('a LOCAL_QUORUM read waits for the decision of a stage that its zone has voted for', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ consistency: 'LOCAL_QUORUM', zone: 'b' });
    const resume = await commitUnreleased(sim, await setUpUpdate(sim));
    const reads = Promise.all([kv.getMany(KEYS), listOf(kv.scan())]);
    await sim.sleep(SLOW_READ_MS);
    resume();
    expect(await reads).toEqual([NEW, ['a=new', 'b=new']]);
  }));

test('a salvage saves everything but an undecided transaction, from the newest replica', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await sim.store(['n1', 'n3'], 'missed by n2', 'value');
    const resume = await commitUnreleased(sim, await setUpUpdate(sim));
    sim.machine('n1').crash(/* powerLoss */ true);
    FAULTS['are full'](sim);
    resume();
    await expect(listOf(kv.scan())).rejects.toThrow('waiting for a transaction');
    for (const zone of 'bc')
      expect(await salvage(kv.with({ zone }))).toEqual(['a=old', 'b=old', 'missed by n2=value']);
  }));
