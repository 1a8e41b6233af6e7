// A `ClockWatch` estimates the clocks of its peers from pings, here once a second. It quarantines
// its node while the node's clock is more than 500 ms from the median. An `offsetMs` is how far the
// median, or a peer, is ahead of this node. `toBeCloseTo(x, -1)` allows an error of 5 ms.

import { expect, test } from 'vitest';
import { silentLog } from '../../../src/io/ports/log.js';
import { ClockWatch } from '../../../src/maintenance/gossip/clock-watch.js';
import {
  createVirtualTime,
  type VirtualClock,
  type VirtualTime,
} from '../../support/virtual-time.js';

/** A peer that answers pings by its own clock, with a delay in each direction. */
class ClockPeer {
  connected = true;
  thereMs = 1;
  backMs = 1;
  readonly clock: VirtualClock;

  constructor(
    readonly nodeId: string,
    private readonly time: VirtualTime,
  ) {
    this.clock = time.clockWithSkew(0);
  }

  /** Calls `answer` when the answer arrives. */
  ping(answer: (reading: { wallMs: number; quarantined: boolean }) => void): void {
    if (!this.connected) return;
    const { timers } = this.time;
    timers.after(this.thereMs, () => {
      const wallMs = this.clock.wallMs();
      timers.after(this.backMs, () => answer({ wallMs, quarantined: false }));
    });
  }
}

interface ClockFixture {
  readonly time: VirtualTime;
  readonly own: VirtualClock;
  readonly peers: readonly [ClockPeer, ClockPeer];
  readonly watch: ClockWatch;
  /** True for each logged start of a quarantine, and false for each end. */
  readonly changes: boolean[];
}

function createFixture(): ClockFixture {
  const time = createVirtualTime();
  const own = time.clockWithSkew(0);
  const peers = [new ClockPeer('n2', time), new ClockPeer('n3', time)] as const;
  const changes: boolean[] = [];
  const watch = new ClockWatch({
    peers: () => peers.map(({ nodeId }) => nodeId),
    clock: own,
    maxDriftMs: 500,
    log: { ...silentLog, warn: () => changes.push(true), info: () => changes.push(false) },
  });
  const round = (): void => {
    watch.evaluate();
    for (const peer of peers) {
      const sentAtMs = own.monotonicMs();
      peer.ping((reading) => watch.recordReading(peer.nodeId, reading, sentAtMs));
    }
  };
  time.timers.every(1_000, round);
  round();
  return { time, own, peers, watch, changes };
}

test('a node is quarantined within a second after its clock jumps, and recovers by itself', async () => {
  const { time, own, watch, changes } = createFixture();
  await time.advance(5_000);
  expect(watch.quarantined()).toBe(false);
  own.skewMs = 800;
  await time.advance(1_000);
  expect(watch.quarantined()).toBe(true);
  expect(watch.offsetMs()).toBeCloseTo(-800, -1);
  own.skewMs = 300;
  await time.advance(1_000);
  expect(watch.quarantined()).toBe(false);
  expect(changes).toEqual([true, false]);
});

test("a jump of the node's own clock is noticed when the clock is next used, before the next ping", async () => {
  const { time, own, watch } = createFixture();
  await time.advance(5_000);
  own.skewMs = 5_000;
  expect(watch.quarantined()).toBe(true);
  own.skewMs = 0;
  expect(watch.quarantined()).toBe(false);
});

test('a peer with a wrong clock does not quarantine this node, and its offset is reported', async () => {
  const { time, peers, watch } = createFixture();
  peers[0].clock.skewMs = 60_000;
  await time.advance(3_000);
  expect(watch.quarantined()).toBe(false);
  expect(watch.peers()[0]?.offsetMs).toBeCloseTo(60_000, -1);
  expect(watch.peers()[1]?.offsetMs).toBeCloseTo(0, -1);
});

test('the new time of a peer whose clock jumps is used from its next ping on', async () => {
  const { time, peers, watch } = createFixture();
  await time.advance(8_000);
  peers[0].clock.skewMs = 700;
  peers[1].clock.skewMs = 700;
  await time.advance(1_500);
  expect(watch.offsetMs()).toBeCloseTo(700, -1);
  expect(watch.quarantined()).toBe(true);
});

test('the offset is taken from the recent ping with the shortest round trip', async () => {
  const { time, peers, watch } = createFixture();
  const [n2] = peers;
  n2.backMs = 400;
  await time.advance(900);
  expect(watch.peers()[0]).toMatchObject({ nodeId: 'n2', roundTripMs: 401 });
  // The estimate assumes equal delays in both directions, so it is off by half of the 400 ms.
  expect(watch.peers()[0]?.offsetMs).toBeLessThan(-190);
  n2.backMs = 1;
  await time.advance(1_000);
  expect(watch.peers()[0]?.roundTripMs).toBe(2);
  expect(watch.peers()[0]?.offsetMs).toBeCloseTo(0, -1);
  n2.backMs = 400;
  await time.advance(3_000);
  expect(watch.peers()[0]?.roundTripMs).toBe(2);
});

test('a delay in one direction does not make a clock count as wrong', async () => {
  const { time, peers, watch } = createFixture();
  for (const peer of peers) peer.backMs = 1_200;
  await time.advance(5_000);
  expect(watch.peers()[0]?.offsetMs).toBeLessThan(-500);
  expect(watch.quarantined()).toBe(false);
});

test('a peer that no longer answers is soon left out of the median', async () => {
  const { time, own, peers, watch } = createFixture();
  await time.advance(2_000);
  for (const peer of peers) peer.connected = false;
  own.skewMs = 5_000;
  await time.advance(2_000);
  expect(watch.quarantined()).toBe(true);
  await time.advance(10_000);
  expect(watch.peers()[0]).toMatchObject({ offsetMs: undefined, roundTripMs: undefined });
  expect(watch.quarantined()).toBe(false);
});

test('half of 100 members confirm the time, although gossip reaches only a few each second', async () => {
  const time = createVirtualTime();
  const clock = time.clockWithSkew(0);
  const peers = Array.from({ length: 99 }, (_, at) => `n${at}`);
  const watch = new ClockWatch({ peers: () => peers, clock, maxDriftMs: 500, log: silentLog });
  const startMs = clock.wallMs();
  // The confirmed time is one that half of the members have reached: this node and 49 peers.
  // Without that many recent readings, it is -Infinity.
  for (const peer of peers.slice(0, 49)) {
    expect(watch.confirmedWallMs()).toBe(-Infinity);
    watch.recordReading(peer, { wallMs: clock.wallMs(), quarantined: false }, clock.monotonicMs());
    // Half of the eight probes of each second go to members that are down.
    await time.advance(250);
  }
  expect(watch.confirmedWallMs()).toBe(startMs);
  await time.advance(60_000);
  expect(watch.confirmedWallMs()).toBe(-Infinity);
});
