// Hinted handoff from a real replica, the holder, to a target in memory, n2.
//
// `recordOf(key, atMs)` builds a record with that time as its version. `hints.hinted` counts the
// hints that are still to be delivered, and `target.hold` stores a record directly on the target.

import { describe, expect, test } from 'vitest';
import { toLatin1 } from '../../../src/core/bytes.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { ApplyCall, ReplicaFailure } from '../../../src/io/messages/peer.js';
import type { StoreOpener } from '../../../src/io/ports/store.js';
import { HintDelivery } from '../../../src/maintenance/hints/hint-delivery.js';
import { ALL_HINTS, recordKey, WHOLE_STORE } from '../../../src/replica/store/layout.js';
import { MemoryPeer } from '../coordinator/memory-peer.js';
import { createFaultyDisk } from '../replica/faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  openTestReplica,
  recordOf,
  stampedAt,
  START_WALL_MS,
  type TestReplica,
} from '../replica/fixtures.js';
import { createVirtualTime } from '../../support/virtual-time.js';

/** How often the delivery retries its hints. */
const POLL_MS = 500;

/** A target that counts the records in flight to it, and refuses keys when told. */
class Target extends MemoryPeer {
  inFlight = 0;
  maxInFlight = 0;
  readonly arrived: string[] = [];
  readonly horizons: Uint8Array[] = [];
  refusal: ((key: string) => ReplicaFailure | undefined) | undefined;

  override apply(call: ApplyCall, slot: number): void {
    const key = toLatin1(call.key);
    this.arrived.push(key);
    this.horizons.push(call.horizon);
    this.maxInFlight = Math.max(this.maxInFlight, ++this.inFlight);
    const { refusal } = this;
    super.apply(
      {
        ...call,
        key: call.key,
        record: call.record,
        onApplied: (_, answer) => {
          this.inFlight--;
          call.onApplied(slot, refusal?.(key) ?? answer);
        },
      },
      slot,
    );
  }
}

interface World extends TestReplica {
  readonly target: Target;
  readonly delivery: HintDelivery;
  busy: boolean;
  /** What the log says about deliveries. */
  readonly logged: readonly string[];
}

async function startHolder(opener: StoreOpener): Promise<World> {
  const time = createVirtualTime(START_WALL_MS);
  const { replica } = await openTestReplica(opener, {}, time);
  const target = new Target('n2', time);
  target.connected = false;
  const logged: string[] = [];
  const world = { time, replica, target, busy: false, logged };
  const delivery = new HintDelivery({
    holder: replica,
    peerOf: (nodeId) => (nodeId === 'n2' ? target : undefined),
    placementVersion: () => 1,
    busy: () => world.busy,
    clock: time.clock,
    timers: time.timers,
    log: { ...silentLog, info: (_: object, message: string) => void logged.push(message) },
  });
  delivery.start();
  return Object.assign(world, { delivery });
}

/** Stores `count` records on the holder, with hints that the target has missed them. */
async function storeMissedWrites(world: World, count: number): Promise<string[]> {
  const { replica, time } = world;
  const keys = Array.from({ length: count }, (_, i) => `key ${i}`);
  for (const key of keys) {
    replica.apply(applyCall(bytes(key), recordOf(bytes(key), 1)), 0);
    replica.hints.mark('n2', bytes(key));
  }
  await time.advance(POLL_MS);
  return keys;
}

function stampOf(target: Target, key: string): number {
  return stampedAt(target.records.get(key) as Uint8Array);
}

function connect({ target, delivery }: World): void {
  target.connected = true;
  delivery.onConnected('n2');
}

/** Closes the replica, and returns the number of hints on its disk. */
async function countStoredHints({ time, replica }: World, opener: StoreOpener): Promise<number> {
  const closed = replica.close();
  await time.runReady();
  await closed;
  const store = await opener.open();
  const cursor = store.cursor(ALL_HINTS);
  const entries = await cursor.next(10_000);
  await cursor.close();
  await store.close();
  return entries.length;
}

describe('a target that is back', () => {
  test('receives the current records, and no hints are left in memory or on disk', async () => {
    const opener = createMemoryStoreOpener();
    const world = await startHolder(opener);
    const { replica, target, time } = world;
    const keys = await storeMissedWrites(world, 300);
    await applyOne(world, bytes('key 7'), recordOf(bytes('key 7'), 9));
    expect(target.arrived).toEqual([]);

    connect(world);
    await time.advance(POLL_MS);
    expect([...target.records.keys()].sort()).toEqual([...keys].sort());
    expect(stampOf(target, 'key 7')).toBe(9);
    expect(replica.hints.status()).toEqual({ hinted: [], delivered: 300, dropped: 0 });
    await storeMissedWrites(world, 3);
    await time.advance(POLL_MS);
    // Only the catch-up after a reconnection is logged, and not these three later hints.
    expect(world.logged).toEqual(['n2 has received the 300 keys that it missed']);
    expect(await countStoredHints(world, opener)).toBe(0);
  });

  test('keeps a record that is newer', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    await storeMissedWrites(world, 1);
    const newer = recordOf(bytes('key 0'), 50);
    world.target.hold(newer, 'key 0');
    connect(world);
    await world.time.advance(POLL_MS);
    expect(world.target.records.get('key 0')).toEqual(newer);
    expect(world.replica.hints.hinted).toBe(0);
  });

  test('receives a key again that it missed during a delivery', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, replica, time } = world;
    target.delayMs = () => 50;
    await storeMissedWrites(world, 1);
    connect(world);
    await time.advance(20);
    expect(target.inFlight).toBe(1);
    await applyOne(world, bytes('key 0'), recordOf(bytes('key 0'), 60));
    replica.hints.mark('n2', bytes('key 0'));
    await time.advance(2 * POLL_MS);
    expect(target.arrived).toEqual(['key 0', 'key 0']);
    expect(stampOf(target, 'key 0')).toBe(60);
    expect(replica.hints.hinted).toBe(0);
  });

  test('also receives what it misses while it is connected', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    connect(world);
    await storeMissedWrites(world, 3);
    await world.time.advance(POLL_MS);
    expect(world.target.records.size).toBe(3);
  });
});

describe('the hint holder', () => {
  test('delivers a hint again if it crashed before removing it, which changes nothing', async () => {
    const disk = createFaultyDisk();
    const world = await startHolder(disk);
    const { target, time } = world;
    await storeMissedWrites(world, 2);
    // From now on, the holder's disk hangs. The target gets the records, but the hints stay on
    // disk.
    disk.commitGate = new Promise(() => {});
    connect(world);
    await time.advance(POLL_MS);
    expect(target.records.size).toBe(2);

    const later = await startHolder(await copyOf(disk.store));
    expect(later.replica.hints.hinted).toBe(2);
    const held = target.records.get('key 0') as Uint8Array;
    later.target.hold(held, 'key 0');
    connect(later);
    await later.time.advance(POLL_MS);
    expect(later.target.records.get('key 0')).toBe(held);
    expect(later.replica.hints.status()).toEqual({ hinted: [], delivered: 2, dropped: 0 });
  });

  test('drops and counts hints for records that it does not have or cannot read', async () => {
    const disk = createFaultyDisk();
    const world = await startHolder(disk);
    const { replica, target, time } = world;
    replica.hints.mark('n2', bytes('absent'));
    await storeMissedWrites(world, 3);
    disk.damagedKey = recordKey(bytes('key 1'));
    const batch = disk.store.batch();
    await batch.put(recordKey(bytes('key 2')), bytes('not a record')).commit({ sync: true });
    connect(world);
    await time.advance(POLL_MS);
    expect([...target.records.keys()]).toEqual(['key 0']);
    expect(replica.hints.status()).toEqual({ hinted: [], delivered: 1, dropped: 3 });
  });

  test('drops hints for a node that is not a member', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    world.replica.hints.mark('n9', bytes('key'));
    await world.time.advance(POLL_MS);
    expect(world.replica.hints.status()).toEqual({ hinted: [], delivered: 0, dropped: 1 });
  });

  test('keeps its hints while its disk fails, and delivers them afterwards', async () => {
    const disk = createFaultyDisk();
    const world = await startHolder(disk);
    const { replica, target, time } = world;
    await storeMissedWrites(world, 20);
    // The next commit fails, and so do three attempts to reopen the store.
    disk.failNextCommit = 'lost';
    disk.openFailures = 3;
    await applyOne(world, bytes('other'), recordOf(bytes('other'), 5));
    expect(replica.problem).toBeDefined();
    connect(world);
    await time.advance(2 * POLL_MS);
    expect(replica.hints.hinted).toBe(20);
    await time.until(() => replica.hints.hinted === 0, 10_000);
    expect(target.records.size).toBe(20);
    expect(replica.hints.status().dropped).toBe(0);
  });
});

describe('a target that refuses', () => {
  test.each([
    'UNAVAILABLE',
    'OVERLOADED',
    'TIMED_OUT',
    'STORE_FAILED',
    'PLACEMENT_CHANGED',
  ] as const)('for the temporary reason %s gets everything later', async (code) => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, replica, time } = world;
    await storeMissedWrites(world, 100);
    target.refusal = () => ({ kind: 'refused', code, message: 'not now' });
    connect(world);
    await time.advance(4 * POLL_MS);
    expect(replica.hints.status()).toEqual({
      hinted: [{ nodeId: 'n2', keys: 100 }],
      delivered: 0,
      dropped: 0,
    });
    // The target is asked at most six times, each time with the minimum window of 16 records.
    expect(target.arrived.length).toBeLessThanOrEqual(6 * 16);
    target.refusal = undefined;
    await time.advance(2 * POLL_MS);
    expect(replica.hints.hinted).toBe(0);
  });

  test('a record because of a horizon is not sent that record again', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, replica, time } = world;
    await storeMissedWrites(world, 3);
    target.refusal = (key) =>
      key === 'key 1'
        ? { kind: 'refused', code: 'REFUSED', message: 'below the committed horizon' }
        : undefined;
    connect(world);
    await time.advance(POLL_MS);
    expect(replica.hints.status()).toEqual({ hinted: [], delivered: 2, dropped: 1 });
  });

  test('because its connection broke gets everything that was in flight later', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, replica, time } = world;
    await storeMissedWrites(world, 50);
    // Each call is lost before it reaches the target.
    target.fate = () => 'is lost before';
    connect(world);
    await time.advance(1);
    target.connected = false;
    await time.advance(POLL_MS);
    expect(replica.hints.hinted).toBe(50);
    target.fate = () => 'works';
    connect(world);
    await time.advance(POLL_MS);
    expect(target.records.size).toBe(50);
    expect(replica.hints.hinted).toBe(0);
  });
});

describe('the number of records in flight', () => {
  test('grows up to a bound if the target answers quickly', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, time, replica } = world;
    target.delayMs = () => 2;
    await storeMissedWrites(world, 2_000);
    connect(world);
    await time.until(() => replica.hints.hinted === 0, 1_000);
    expect(target.maxInFlight).toBeGreaterThan(100);
    expect(target.maxInFlight).toBeLessThanOrEqual(512);
  });

  test.each([false, true])(
    'grows with the distance of the target (node busy: %s)',
    async (busy) => {
      const world = await startHolder(createMemoryStoreOpener());
      const { target, time, replica } = world;
      target.delayMs = () => 120;
      world.busy = busy;
      await storeMissedWrites(world, 10_000);
      connect(world);
      // All hints must be delivered within twelve round trips.
      await time.until(() => replica.hints.hinted === 0, 12 * 120);
      expect(target.maxInFlight).toBeGreaterThan(2_000);
    },
  );

  test('stays at the minimum of 16 for a nearby target with a slow disk', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, time, replica } = world;
    Object.assign(target, { roundTripMs: 1, delayMs: () => 150 });
    await storeMissedWrites(world, 200);
    connect(world);
    await time.until(() => replica.hints.hinted === 0, 20_000);
    expect(target.maxInFlight).toBe(16);
  });

  test('stays at the minimum if the target becomes much slower than its first answer', async () => {
    const world = await startHolder(createMemoryStoreOpener());
    const { target, time, replica } = world;
    let calls = 0;
    target.delayMs = () => (calls++ === 0 ? 2 : 300);
    await storeMissedWrites(world, 200);
    connect(world);
    await time.until(() => replica.hints.hinted === 0, 20_000);
    // The quick answer has made room for one more.
    expect(target.maxInFlight).toBeLessThanOrEqual(17);
  });

  test('is limited, and delivery pauses, while the node serves requests', async () => {
    const worlds = [
      await startHolder(createMemoryStoreOpener()),
      await startHolder(createMemoryStoreOpener()),
    ];
    const took: number[] = [];
    for (const [i, world] of worlds.entries()) {
      const { target, time, replica } = world;
      target.delayMs = () => 5;
      world.busy = i === 1;
      await storeMissedWrites(world, 2_000);
      connect(world);
      const sinceMs = time.clock.monotonicMs();
      await time.until(() => replica.hints.hinted === 0, 10_000);
      took.push(time.clock.monotonicMs() - sinceMs);
      expect(target.records.size).toBe(2_000);
    }
    const [quietMs, busyMs] = took as [number, number];
    expect(busyMs).toBeGreaterThan(1.2 * quietMs);
    expect(busyMs).toBeLessThan(1_000);
    // Half of the bound for an idle node.
    expect(worlds[1]?.target.maxInFlight).toBeLessThanOrEqual(256);
  });
});

/** A copy of a disk, as a process finds it after a crash. */
async function copyOf(store: { cursor: StoreCursorSource }): Promise<StoreOpener> {
  const opener = createMemoryStoreOpener();
  const copy = await opener.open();
  const cursor = store.cursor(WHOLE_STORE);
  const batch = copy.batch();
  for (const [key, value] of await cursor.next(10_000)) batch.put(key, value);
  await cursor.close();
  await batch.commit({ sync: true });
  await copy.close();
  return opener;
}

type StoreCursorSource = Awaited<ReturnType<StoreOpener['open']>>['cursor'];
