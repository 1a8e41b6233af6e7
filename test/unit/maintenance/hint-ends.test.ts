// Edge cases of hinted handoff: when a hint is kept or dropped, and how a coordinator passes hints
// to the replica that holds them. The holder is n1, and the target, which missed the writes, is n2.

import { describe, expect, test } from 'vitest';
import type { ErrorCode } from '../../../src/core/errors.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { ApplyCall, Peer, ReadCall, ReplicaFailure } from '../../../src/io/messages/peer.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { HintDelivery } from '../../../src/maintenance/hints/hint-delivery.js';
import { HintHolders } from '../../../src/maintenance/hints/hint-holders.js';
import { Hints } from '../../../src/replica/hints/hints.js';
import { MemoryPeer } from '../coordinator/memory-peer.js';
import { bytes, recordOf } from '../replica/fixtures.js';
import { createVirtualTime } from '../../support/virtual-time.js';

/** How often the delivery retries its hints. */
const POLL_MS = 500;

/** A replica that answers all calls with `failure` while that is set. */
class Replica extends MemoryPeer {
  failure: ReplicaFailure | undefined;
  problem: string | undefined;
  calls = 0;

  override apply(call: ApplyCall, slot: number): void {
    const { failure } = this;
    this.calls++;
    if (failure) queueMicrotask(() => call.onApplied(slot, failure));
    else super.apply(call, slot);
  }

  override read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    const { failure } = this;
    this.calls++;
    if (failure) queueMicrotask(() => call.onRead(slot, failure));
    else super.read(call, slot, part);
  }
}

/**
 * Starts a delivery. `miss(count)` stores that many records with hints for the target. With
 * `shares` false, the two nodes are no longer replicas of the same keys.
 */
async function startDelivery(shares = true) {
  const time = createVirtualTime();
  const { clock, timers } = time;
  const store = await createMemoryStoreOpener().open();
  const hints = new Hints({
    store,
    addToNextBatch: () => Promise.resolve(),
    timers,
    log: silentLog,
  });
  hints.start();
  const holder = Object.assign(new Replica('n1', time), { hints });
  const logged: string[] = [];
  const peers = { target: new Replica('n2', time) };
  const delivery = new HintDelivery({
    holder,
    peerOf: () => peers.target,
    placementVersion: () => 1,
    shares: () => shares,
    busy: () => false,
    clock,
    timers,
    log: { ...silentLog, info: (_: object, message: string) => void logged.push(message) },
  });
  delivery.start();
  await time.runReady();

  function miss(count: number): void {
    for (let i = 0; i < count; i++) {
      holder.hold(recordOf(bytes(`${i}`), 1), `${i}`);
      hints.mark('n2', bytes(`${i}`));
    }
  }

  return { time, hints, holder, peers, delivery, logged, miss };
}

describe('a hint', () => {
  test.each<
    [
      string,
      {
        failingReplica: 'holder' | 'target';
        kind: ReplicaFailure['kind'];
        code: ErrorCode;
        sharesKey: boolean;
        expected: 'kept' | 'dropped';
      },
    ]
  >([
    [
      'is kept if its target is overloaded',
      {
        failingReplica: 'target',
        kind: 'refused',
        code: 'OVERLOADED',
        sharesKey: true,
        expected: 'kept',
      },
    ],
    [
      "is kept if its target's disk has failed",
      {
        failingReplica: 'target',
        kind: 'refused',
        code: 'STORE_FAILED',
        sharesKey: true,
        expected: 'kept',
      },
    ],
    [
      'is dropped if its target refuses the record itself',
      {
        failingReplica: 'target',
        kind: 'refused',
        code: 'REFUSED',
        sharesKey: true,
        expected: 'dropped',
      },
    ],
    [
      'is kept if the call to its target fails',
      {
        failingReplica: 'target',
        kind: 'failed',
        code: 'INTERNAL',
        sharesKey: true,
        expected: 'kept',
      },
    ],
    [
      'is dropped if its target no longer replicates the key',
      {
        failingReplica: 'target',
        kind: 'refused',
        code: 'OVERLOADED',
        sharesKey: false,
        expected: 'dropped',
      },
    ],
    [
      'is kept if its holder is too busy to read the record',
      {
        failingReplica: 'holder',
        kind: 'refused',
        code: 'OVERLOADED',
        sharesKey: true,
        expected: 'kept',
      },
    ],
    [
      "is dropped if its holder's disk cannot read this one record",
      {
        failingReplica: 'holder',
        kind: 'refused',
        code: 'STORE_FAILED',
        sharesKey: true,
        expected: 'dropped',
      },
    ],
    [
      'is dropped if its record is corrupt',
      {
        failingReplica: 'holder',
        kind: 'failed',
        code: 'RECORD_CORRUPT',
        sharesKey: true,
        expected: 'dropped',
      },
    ],
  ])('%s', async (_, { failingReplica, kind, code, sharesKey, expected }) => {
    const { time, hints, holder, peers, delivery, miss } = await startDelivery(sharesKey);
    miss(1);
    (failingReplica === 'holder' ? holder : peers.target).failure = { kind, code, message: '' };
    delivery.onConnected('n2');
    await time.advance(1);
    expect([hints.hinted, hints.status().dropped]).toEqual(expected === 'kept' ? [1, 0] : [0, 1]);
    expect(holder.calls).toBe(1);
  });

  test('is kept if it cannot be read because the whole disk has failed', async () => {
    const { time, hints, holder, delivery, miss } = await startDelivery();
    miss(1);
    holder.failure = { kind: 'refused', code: 'STORE_FAILED', message: '' };
    delivery.onConnected('n2');
    // The read is under way. With a `problem`, its failure concerns the disk, and not this one
    // record.
    holder.problem = 'the disk failed';
    await time.advance(2 * POLL_MS);
    expect([hints.hinted, holder.calls]).toEqual([1, 1]);
  });

  test('is not sent once the delivery has stopped', async () => {
    const { time, peers, delivery, miss } = await startDelivery();
    miss(1);
    delivery.onConnected('n2');
    await delivery.stop();
    await time.advance(2 * POLL_MS);
    expect(peers.target.calls).toBe(0);
  });

  test("is sent over the current connection if the target's connection was replaced", async () => {
    const { time, hints, peers, miss } = await startDelivery();
    peers.target.connected = false;
    miss(1);
    await time.advance(POLL_MS);
    peers.target = new Replica('n2', time);
    await time.advance(POLL_MS);
    expect([hints.hinted, peers.target.calls]).toEqual([0, 1]);
  });
});

describe('a target', () => {
  test.each([
    [
      'that has reconnected is sent only the minimum window of records at first',
      { hasReconnected: true, recordsInFlight: 16 },
    ],
    [
      'that stayed connected keeps its larger window',
      { hasReconnected: false, recordsInFlight: 30 },
    ],
  ])('%s', async (_, { hasReconnected, recordsInFlight }) => {
    const { time, peers, delivery, miss } = await startDelivery();
    miss(30);
    await time.advance(POLL_MS);
    // The first 30 deliveries have widened the window. The target now answers so late that its
    // `calls` are all still in flight.
    Object.assign(peers.target, { calls: 0, delayMs: () => 10 * POLL_MS });
    miss(30);
    if (hasReconnected) delivery.onConnected('n2');
    await time.advance(POLL_MS);
    expect(peers.target.calls).toBe(recordsInFlight);
  });

  test('is logged as caught up once per reconnection, and only if it received a key', async () => {
    const { time, hints, delivery, logged, miss } = await startDelivery();
    // The holder has no such record, so the first reconnection delivers nothing.
    hints.mark('n2', bytes('deleted'));
    delivery.onConnected('n2');
    for (const hasReconnected of [false, true, false]) {
      await time.advance(POLL_MS);
      miss(2);
      if (hasReconnected) delivery.onConnected('n2');
    }
    await time.advance(POLL_MS);
    expect(logged).toEqual(['n2 has received the 2 keys that it missed']);
  });
});

/**
 * Returns a coordinator's queue of hints for another holder, whose requests take 50 ms. `queueHint`
 * adds a hint with a key of the given size.
 */
function createHintHolders() {
  const time = createVirtualTime();
  /** The requests that were sent, such as `10 ms: 2 keys, for 5000 ms`. */
  const asked: string[] = [];
  const ask = (_: string, { keys }: { keys: unknown[] }, deadlineMs: number) => {
    const nowMs = time.clock.monotonicMs();
    asked.push(`${nowMs} ms: ${keys.length} keys, for ${deadlineMs - nowMs} ms`);
    return new Promise((resolve) => void time.timers.after(50, () => resolve({ kind: 'done' })));
  };
  const peerOf = () => ({ callRpc: ask }) as unknown as Peer;
  const holders = new HintHolders({ clock: time.clock, timers: time.timers, peerOf });
  const queueHint = (size = 1): void => holders.keepHint('n1', 'n2', new Uint8Array(size));
  return { time, holders, asked, queueHint };
}

describe('hints for another holder', () => {
  test('are sent in batches, with one request in flight at a time', async () => {
    const { time, asked, queueHint } = createHintHolders();
    // A batch waits 10 ms for more hints. The second and third hint wait for the first request.
    for (const pauseMs of [20, 20, 160, 100]) {
      queueHint();
      await time.advance(pauseMs);
    }
    const sent = ['10 ms: 1', '60 ms: 2', '210 ms: 1'];
    expect(asked).toEqual(sent.map((text) => `${text} keys, for 5000 ms`));
  });

  test('are sent in requests of at most 1 MiB', async () => {
    const { time, asked, queueHint } = createHintHolders();
    for (const size of [512 * 1024, 512 * 1024, 1]) queueHint(size);
    await time.advance(100);
    expect(asked).toEqual(['10 ms: 2 keys, for 5000 ms', '60 ms: 1 keys, for 5000 ms']);
  });

  test('no longer count toward the limit of 10,000 once they are sent', async () => {
    const { time, holders, queueHint } = createHintHolders();
    queueHint();
    await time.advance(100);
    // One more than the limit.
    for (let i = 0; i <= 10_000; i++) queueHint();
    expect(holders.dropped).toBe(1);
  });

  test('are not sent after a stop', async () => {
    const { time, holders, asked, queueHint } = createHintHolders();
    queueHint();
    holders.stop();
    queueHint();
    await time.advance(100);
    // Only the hint that came after the stop counts as dropped.
    expect([asked, holders.dropped]).toEqual([[], 1]);
  });
});
