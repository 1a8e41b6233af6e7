// An `IntroducedPeer` passes calls to a node only after an introduction has shown that the node is
// serving, and is not an outdated incarnation. `memory` is what this node remembers of the others.

import { describe, expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import type { Peer, PeerEvents, ReadResponse, ReadCall } from '../../../src/io/messages/peer.js';
import type { Introduction, IntroductionResponse } from '../../../src/io/messages/peer-rpcs.js';
import { IntroducedPeer } from '../../../src/replica/membership/introduced-peer.js';
import { PeerMemory } from '../../../src/replica/membership/peer-memory.js';
import { createVirtualTime } from '../../support/virtual-time.js';

/** Builds an incarnation. A higher `wallMs` makes a later one. */
const incarnation = (wallMs: number): Uint8Array => {
  const bytes = Buffer.alloc(8);
  bytes.writeUIntBE(wallMs, 0, 6);
  return Uint8Array.from(bytes);
};

/**
 * Creates the peer through which n2 calls n1. n1 responds to each introduction with
 * `reply.current`. `introductions` collects those that n2 has sent.
 */
function createPeer(reply: { current: IntroductionResponse }) {
  const time = createVirtualTime();
  const memory = new PeerMemory('n2');
  const introductions: Introduction[] = [];
  let events: PeerEvents | undefined;
  const rawPeer = {
    nodeId: 'n1',
    connected: true,
    async callRpc(_: string, request: Introduction) {
      introductions.push(request);
      return reply.current;
    },
    read: (call: ReadCall, slot: number) =>
      time.timers.turn(() => call.onRead(slot, { kind: 'absent' })),
  } as unknown as Peer;
  const peer = new IntroducedPeer({
    nodeId: 'n1',
    connect(peerEvents) {
      events = peerEvents;
      return rawPeer;
    },
    clock: time.clock,
    timers: time.timers,
    memory,
    buildIntroduction() {
      const remembers = memory.of('n1');
      return {
        nodeId: 'n2',
        incarnation: incarnation(1),
        commitCounter: 1,
        ...(remembers === undefined ? {} : { remembers }),
      };
    },
    classify: () => 'member',
    checkFeatures: () => undefined,
    onReachable: () => {},
    onRefused: () => {},
    onIntroductionResponse: () => {},
    onHandshakeComplete: () => {},
  });
  memory.onLaterIncarnation = () => peer.onLaterIncarnation();
  const connect = async () => {
    events?.onIncarnations({ incarnation: reply.current.incarnation, known: [] });
    events?.onCommitCounter(reply.current.commitCounter);
    events?.onConnected();
    await time.advance(1);
  };
  return { time, memory, introductions, peer, connect };
}

/** Returns 'absent' if the read reached n1, and 'unreachable' if the peer held it back. */
async function read(peer: Peer, time: ReturnType<typeof createVirtualTime>): Promise<string> {
  const answers: ReadResponse[] = [];
  const call: ReadCall = {
    key: Buffer.from('k'),
    keyHash: 1 as KeyHash,
    deadlineMs: Infinity,
    placementVersion: 1,
    traceparent: new Uint8Array(0),
    onRead: (_, answer) => answers.push(answer),
  };
  peer.read(call, 0, 'record');
  await time.until(() => answers.length > 0, 100);
  return answers[0]?.kind ?? '';
}

describe('a peer', () => {
  test('gets no more calls once a third node reports a later incarnation of it, and is told about that incarnation', async () => {
    const reply: { current: IntroductionResponse } = {
      current: { kind: 'reply', state: 'serving', incarnation: incarnation(5), commitCounter: 9 },
    };
    const { time, memory, introductions, peer, connect } = createPeer(reply);
    await connect();
    expect(peer.connected).toBe(true);
    expect(await read(peer, time)).toBe('absent');

    // n1 has been restored from an old folder with incarnation 5, but n3 remembers incarnation 7.
    // Once n1 is told so, it starts incarnation 8 and is rebuilt.
    reply.current = { ...reply.current, state: 'refilling', incarnation: incarnation(8) };
    memory.learnAll([{ nodeId: 'n1', incarnation: incarnation(7) }]);
    expect(peer.connected).toBe(false);
    expect(await read(peer, time)).toBe('unreachable');
    // The peer introduces itself again.
    await time.advance(10);
    expect(introductions.at(-1)?.remembers?.incarnation).toEqual(incarnation(7));
    expect(peer.connected).toBe(false);

    reply.current = { ...reply.current, state: 'serving', commitCounter: 20 };
    // Long enough for the introduction to be repeated.
    await time.advance(2_000);
    expect(peer.connected).toBe(true);
    expect(await read(peer, time)).toBe('absent');
  });

  test('is told its remembered commit counter before a higher one replaces it', async () => {
    const reply: { current: IntroductionResponse } = {
      current: { kind: 'reply', state: 'serving', incarnation: incarnation(5), commitCounter: 20 },
    };
    const { introductions, connect } = createPeer(reply);
    await connect();
    // n1 comes back with a higher counter, which proves nothing: it may have lost its commits from
    // 10 to 20, and have continued from 9.
    reply.current = { ...reply.current, commitCounter: 1_000 };
    await connect();
    expect(introductions.at(-1)?.remembers?.commitCounter).toBe(20);
  });

  test('is never used if a later incarnation of it is known', async () => {
    const reply: { current: IntroductionResponse } = {
      current: { kind: 'reply', state: 'serving', incarnation: incarnation(5), commitCounter: 9 },
    };
    const { time, memory, peer, connect } = createPeer(reply);
    const connected = connect();
    // A later incarnation becomes known during the introduction.
    memory.learn('n1', incarnation(7), /* commitCounter */ 0);
    await connected;
    await time.advance(5_000);
    expect(peer.connected).toBe(false);
  });
});
