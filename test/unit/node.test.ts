import { expect, test } from 'vitest';
import { silentLog } from '../../src/io/ports/log.js';
import { createMemoryStoreOpener } from '../../src/io/memory-store.js';
import type { Peer, PeerEvents, PingResponse, ReplicaFailure } from '../../src/io/messages/peer.js';
import {
  DONE,
  type IntroductionResponse,
  type SeedResponse,
} from '../../src/io/messages/peer-rpcs.js';
import { createNode } from '../../src/node/create-node.js';
import { seededRandom } from '../support/seeded-random.js';
import { createVirtualTime } from '../support/virtual-time.js';
import { withSimCluster } from '../sim/world/sim-cluster.js';
import { NO_OBSERVER } from '../support/no-observer.js';
import { DEFAULT_TIMING } from '../../src/core/maintenance-timing.js';

const introduced: IntroductionResponse = {
  kind: 'reply',
  state: 'serving',
  incarnation: new Uint8Array(8),
  commitCounter: 0,
};
const NOT_READY: ReplicaFailure = {
  kind: 'refused',
  code: 'UNAVAILABLE',
  message: 'not ready to answer',
};

const unused = (): never => {
  throw new Error('only pinged here');
};

/**
 * Creates n1, whose clock is off by `skewMs`, with two fake peers. Once `connect` is called, they
 * answer pings at once, and RPCs through `callRpc`. With `seed`, the response of its one seed, n1
 * waits for `kvctl cluster init`.
 */
async function nodeAmong(callRpc: Peer['callRpc'], skewMs = 0, seed?: SeedResponse) {
  const time = createVirtualTime();
  const connectListeners: (() => void)[] = [];
  let connected = false;
  const peerTo = ({ id }: { readonly id: string }, events: PeerEvents): Peer => {
    connectListeners.push(() => events.onConnected());
    return {
      nodeId: id,
      get connected() {
        return connected;
      },
      prepare: unused,
      apply: unused,
      read: unused,
      scan: unused,
      ping: async (): Promise<PingResponse> => ({
        kind: 'pong',
        nodeId: id,
        wallMs: time.clock.wallMs(),
        hlc: { wallMs: time.clock.wallMs(), logical: 0, writerHi: 0, writerLo: 0 },
        quarantined: false,
        commitCounter: 0,
        incarnation: new Uint8Array(8),
        placementVersion: 1,
        gossipUpdates: [],
      }),
      callRpc,
    };
  };
  const node = await createNode(
    {
      cluster: 'test',
      node: 'n1',
      members: ['n1', 'n2', 'n3'].map((id) => ({ id, address: `${id}:1`, zone: 'a' })),
      replication: 3,
      maxDriftMs: 500,
      maxValueBytes: 1_000,
      timing: DEFAULT_TIMING,
      initializesItself: seed === undefined,
      seeds: seed ? [`${seed.nodeId}:1`] : [],
    },
    {
      clock: time.clockWithSkew(skewMs),
      timers: time.timers,
      random: seededRandom(1),
      log: silentLog,
      opener: createMemoryStoreOpener(),
      observer: NO_OBSERVER,
      trustTokens: { issue: () => 'TOKEN', discard() {} },
      peerTo,
      release: () => undefined,
      onList: () => {},
      onMoved: () => {},
      askSeed: () =>
        Promise.resolve(seed ?? { kind: 'unreachable', code: 'UNAVAILABLE', message: 'no seed' }),
    },
  );
  const connect = (): void => {
    connected = true;
    for (const one of connectListeners) one();
  };
  return { time, node, connect };
}

test('a node that starts with a wrong clock is quarantined as soon as its peers are connected', async () => {
  const { time, node, connect } = await nodeAmong(
    async (kind) => (kind === 'introduce' ? introduced : NOT_READY),
    /* skewMs */ 600_000,
  );
  await time.runReady();
  expect(node.clockWatch.quarantined()).toBe(false);
  connect();
  // No time passes: the next round of pings is far off.
  await time.runReady();
  expect(node.clockWatch.quarantined()).toBe(true);
  await expect(node.coordinator.stamp()).rejects.toMatchObject({ code: 'QUARANTINED' });
  const stopped = node.stop(0);
  await time.advance(1_000);
  await stopped;
});

test('a node stops without waiting for others that do not answer', async () => {
  const asked = new Set<string>();
  const answers: Partial<Record<string, object>> = {
    introduce: introduced,
    'record-incarnation': DONE,
  };
  const { time, node, connect } = await nodeAmong((kind) => {
    asked.add(kind);
    const answer = answers[kind];
    return answer === undefined ? new Promise(() => {}) : Promise.resolve(answer as never);
  });
  connect();
  await time.advance(10_000);
  expect([...asked]).toEqual(expect.arrayContaining(['vote-identity', 'digests']));
  const stopped = node.stop(0);
  await time.advance(100);
  await stopped;
  // No timer is left.
  expect(time.waiting).toBe(0);
});

test('init creates no cluster while a running seed has not sent its member list', async () => {
  const answers: Partial<Record<string, object>> = {
    introduce: { ...introduced, state: 'waiting' },
    'record-incarnation': DONE,
  };
  const { time, node, connect } = await nodeAmong(
    async (kind) => (answers[kind] ?? NOT_READY) as never,
    /* skewMs */ 0,
    { kind: 'reply', nodeId: 'n4', incarnation: new Uint8Array(8), members: [] },
  );
  connect();
  await time.advance(1_000);
  const result = node.init.initialize(Infinity).catch((error: unknown) => error);
  await time.advance(10_000);
  expect(await result).toMatchObject({
    code: 'UNAVAILABLE',
    outcome: 'none',
    message: expect.stringContaining('the seed n4 is running'),
  });
  expect(node.init.isAwaited).toBe(true);
  const stopped = node.stop(0);
  await time.advance(1_000);
  await stopped;
});

test('a member that has missed one announcement of the cluster identity is soon reachable again', () =>
  withSimCluster(2, {}, async (sim) => {
    const { replica } = sim.node('n2');
    const ask = replica.callRpc.bind(replica);
    replica.callRpc = async () => ({ kind: 'failed', code: 'TIMED_OUT', message: 'no answer' });
    // Make n1 announce the identity again, while all RPCs to n2 fail.
    sim.node('n1').replica.clusterIdentity.onKnown();
    await sim.sleep(100);
    replica.callRpc = ask;
    await sim.sleep(5_000);
    expect(sim.node('n1').coordinator.canReach('n2')).toBe(true);
    expect(sim.node('n1').refusalOf('n2')).toBeUndefined();
  }));
