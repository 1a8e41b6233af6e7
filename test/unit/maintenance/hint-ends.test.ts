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

const POLL_MS = 500;

/** A replica that fails all calls while it is told to. */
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

async function delivering(shares = true) {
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
  const told: string[] = [];
  const peers = { target: new Replica('n2', time) };
  const delivery = new HintDelivery({
    holder,
    peerOf: () => peers.target,
    placementVersion: () => 1,
    shares: () => shares,
    busy: () => false,
    clock,
    timers,
    log: { ...silentLog, info: (_: object, said: string) => void told.push(said) },
  });
  delivery.start();
  await time.runReady();

  function miss(count: number): void {
    for (let i = 0; i < count; i++) {
      holder.hold(recordOf(bytes(`${i}`), 1), `${i}`);
      hints.mark('n2', bytes(`${i}`));
    }
  }

  return { time, hints, holder, peers, delivery, told, miss };
}

describe('a hint', () => {
  test.each<['holder' | 'target', ReplicaFailure['kind'], ErrorCode, boolean, string]>([
    ['target', 'refused', 'OVERLOADED', true, 'kept'],
    ['target', 'refused', 'STORE_FAILED', true, 'kept'],
    ['target', 'refused', 'REFUSED', true, 'dropped'],
    ['target', 'failed', 'INTERNAL', true, 'kept'],
    ['target', 'refused', 'OVERLOADED', false, 'dropped'],
    ['holder', 'refused', 'OVERLOADED', true, 'kept'],
    ['holder', 'refused', 'STORE_FAILED', true, 'dropped'],
    ['holder', 'failed', 'RECORD_CORRUPT', true, 'dropped'],
  ])('whose %s says %s, %s, with a shared key: %s, is %s', async (who, kind, code, shares, end) => {
    const { time, hints, holder, peers, delivery, miss } = await delivering(shares);
    miss(1);
    (who === 'holder' ? holder : peers.target).failure = { kind, code, message: '' };
    delivery.onConnected('n2');
    await time.advance(1);
    expect([hints.hinted, hints.status().dropped]).toEqual(end === 'kept' ? [1, 0] : [0, 1]);
    expect(holder.calls).toBe(1);
  });

  test('is kept if it cannot be read because the whole disk has failed', async () => {
    const { time, hints, holder, delivery, miss } = await delivering();
    miss(1);
    holder.failure = { kind: 'refused', code: 'STORE_FAILED', message: '' };
    delivery.onConnected('n2');
    holder.problem = 'the disk failed';
    await time.advance(2 * POLL_MS);
    expect([hints.hinted, holder.calls]).toEqual([1, 1]);
  });

  test('is not sent once the delivery has stopped', async () => {
    const { time, peers, delivery, miss } = await delivering();
    miss(1);
    delivery.onConnected('n2');
    await delivery.stop();
    await time.advance(2 * POLL_MS);
    expect(peers.target.calls).toBe(0);
  });

  test('goes to the present peer of its target', async () => {
    const { time, hints, peers, miss } = await delivering();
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
    ['that has reconnected gets few records at first', true, 16],
    ['that stayed connected gets as many as before', false, 30],
  ])('%s', async (_, isNew, atOnce) => {
    const { time, peers, delivery, miss } = await delivering();
    miss(30);
    await time.advance(POLL_MS);
    Object.assign(peers.target, { calls: 0, delayMs: () => 10 * POLL_MS });
    miss(30);
    if (isNew) delivery.onConnected('n2');
    await time.advance(POLL_MS);
    expect(peers.target.calls).toBe(atOnce);
  });

  test('is said to have caught up once after it came back, and only if it got something', async () => {
    const { time, hints, delivery, told, miss } = await delivering();
    hints.mark('n2', bytes('deleted'));
    delivery.onConnected('n2');
    for (const isBack of [false, true, false]) {
      await time.advance(POLL_MS);
      miss(2);
      if (isBack) delivery.onConnected('n2');
    }
    await time.advance(POLL_MS);
    expect(told).toEqual(['n2 has received the 2 keys that it missed']);
  });
});

function asking() {
  const time = createVirtualTime();
  /** Such as `10 ms: 2 keys, for 5000 ms`. */
  const asked: string[] = [];
  const ask = (_: string, { keys }: { keys: unknown[] }, deadlineMs: number) => {
    const nowMs = time.clock.monotonicMs();
    asked.push(`${nowMs} ms: ${keys.length} keys, for ${deadlineMs - nowMs} ms`);
    return new Promise((resolve) => void time.timers.after(50, () => resolve({ kind: 'done' })));
  };
  const peerOf = () => ({ callRpc: ask }) as unknown as Peer;
  const holders = new HintHolders({ clock: time.clock, timers: time.timers, peerOf });
  const keep = (size = 1): void => holders.keepHint('n1', 'n2', new Uint8Array(size));
  return { time, holders, asked, keep };
}

describe('keys for another hint holder', () => {
  test('go in one request at a time', async () => {
    const { time, asked, keep } = asking();
    for (const pauseMs of [20, 20, 160, 100]) {
      keep();
      await time.advance(pauseMs);
    }
    const sent = ['10 ms: 1', '60 ms: 2', '210 ms: 1'];
    expect(asked).toEqual(sent.map((text) => `${text} keys, for 5000 ms`));
  });

  test('go in requests of at most 1 MiB', async () => {
    const { time, asked, keep } = asking();
    for (const size of [512 * 1024, 512 * 1024, 1]) keep(size);
    await time.advance(100);
    expect(asked).toEqual(['10 ms: 2 keys, for 5000 ms', '60 ms: 1 keys, for 5000 ms']);
  });

  test('take no room once they are sent', async () => {
    const { time, holders, keep } = asking();
    keep();
    await time.advance(100);
    for (let i = 0; i <= 10_000; i++) keep();
    expect(holders.dropped).toBe(1);
  });

  test('are not sent after a stop', async () => {
    const { time, holders, asked, keep } = asking();
    keep();
    holders.stop();
    keep();
    await time.advance(100);
    expect([asked, holders.dropped]).toEqual([[], 1]);
  });
});
