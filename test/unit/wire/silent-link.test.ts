// While a response is expected, a connection is checked once per round trip, but at most every
// 125 ms, as in these tests. After three checks without data, a second connection is dialed, which
// replaces the first if it responds sooner. An idle connection is pinged every 5 s, and one that is
// silent for 7 s is closed.
//
// The sockets are real, and the timers are virtual. They pass through a proxy, which can `forget`
// its connections (drop their bytes) or `freeze` them (delay their bytes until `thaw`). `dials`
// counts the connections that it has accepted, and `open` those still open. A *tool* is a unary
// client, such as kvctl.

import { once } from 'node:events';
import { createServer, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { ConnectionManager } from '../../../src/wire/connection/connection-manager.js';
import { PeerLink, type PeerLinkState } from '../../../src/wire/links/peer-link.js';
import { startFakeNode, text, until, welcomeOf, type FakeNode } from '../../support/fake-node.js';
import { TcpProxy } from '../../support/tcp-proxy.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';

let node: FakeNode;
let proxy: TcpProxy;
let time: VirtualTime;

beforeEach(async () => {
  node = await startFakeNode();
  proxy = await TcpProxy.start([node.endpoint]);
  time = createVirtualTime();
});

afterEach(async () => {
  proxy[Symbol.dispose]();
  await node.server.close(0);
});

async function openPeer() {
  const states: PeerLinkState[] = [];
  const peer = new PeerLink({
    clusterIdentity: () => '',
    faults: NO_FAULTS,
    nodeId: 'n1',
    address: proxy.endpoint,
    selfId: 'n2',
    facts: welcomeOf(),
    limits: DEFAULT_LIMITS,
    onState: (state) => states.push(state),
    clock: time.clock,
    timers: { ...time.timers, turn: (action) => systemTimers.turn(action) },
    random: systemRandom,
  });
  onTestFinished(() => peer.close(0));
  await until(() => peer.connected);
  /** Resolves when the ping has been written. */
  const sendPing = async () => {
    const answer = peer.ping({ from: 'n2', gossipUpdates: [] }, time.clock.monotonicMs() + 60_000);
    await new Promise(setImmediate);
    return { answer };
  };
  return { peer, states, sendPing };
}

function openTool(endpoint: string) {
  const { clock, timers } = time;
  const client = openUnaryClient(endpoint, { timeoutMs: 60_000, clock, timers });
  onTestFinished(() => client.close());
  return client;
}

describe('a connection that a NAT has forgotten', () => {
  test('is replaced within half a second, and its calls fail at once', async () => {
    const { states, sendPing } = await openPeer();
    proxy.forget();
    const lost = await sendPing();
    await time.advance(500);
    expect(await lost.answer).toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('responded on a new one'),
    });
    expect(states.map(({ kind }) => kind)).toEqual(['connected', 'connecting', 'connected']);
    expect(await (await sendPing()).answer).toMatchObject({ kind: 'pong' });
    await until(() => proxy.open === 1);
    expect(proxy.dials).toBe(2);
  });

  test('is replaced while it is idle, too', async () => {
    const { states } = await openPeer();
    proxy.forget();
    await time.advance(5_500);
    // Connected, connecting, and connected again.
    await until(() => states.length === 3);
    expect(states.at(-1)?.kind).toBe('connected');
  });

  test('is replaced for tools', async () => {
    const client = openTool(proxy.endpoint);
    await client.status();
    proxy.forget();
    const lost = client.status().catch((error: unknown) => error);
    // Five checks.
    await time.advance(625);
    expect(await lost).toMatchObject({ code: 'UNAVAILABLE' });
    expect(await client.describe()).toMatchObject({ nodeId: 'n1' });
    expect(proxy.dials).toBe(2);
  });
});

describe('a call of a tool that would not be retried', () => {
  test('keeps its connection through a pause', async () => {
    const client = openTool(proxy.endpoint);
    await client.status();
    proxy.freeze(node.endpoint);
    const written = client.put(text('k'), text('v'));
    await time.advance(4_000);
    proxy.thaw();
    expect(await written).toHaveProperty('version');
    expect(proxy.dials).toBe(1);
  });

  test('keeps its connection after a GOAWAY, however quiet it is', async () => {
    const server = createServer();
    await once(server.listen(0, '127.0.0.1'), 'listening');
    onTestFinished(() => void server.close());
    // The spy gives access to the client's HTTP/2 session, to see when the GOAWAY has arrived.
    const closing = vi.spyOn(ConnectionManager.prototype, 'accept');
    onTestFinished(() => closing.mockRestore());
    const client = openTool(`127.0.0.1:${(server.address() as AddressInfo).port}`);
    const repaired = client.repair({ onProgress() {}, onPeer() {} });
    const [stream] = (await once(server, 'stream')) as [ServerHttp2Stream];
    stream.resume().session?.close();
    await until(() => closing.mock.calls[0]?.[0].session.closed === true);
    await time.advance(20_000);
    stream.respond({ 'grpc-status': '0' }, { endStream: true });
    await expect(repaired).resolves.toBeUndefined();
  });
});

describe('a frozen node', () => {
  test('gets one more dial, and keeps its calls when it thaws', async () => {
    const { states, sendPing } = await openPeer();
    proxy.freeze(node.endpoint);
    const { answer } = await sendPing();
    await time.advance(4_000);
    await until(() => proxy.dials === 2);
    proxy.thaw();
    expect(await answer).toMatchObject({ kind: 'pong' });
    await until(() => proxy.open === 1);
    expect(states).toHaveLength(1);
    expect(proxy.dials).toBe(2);
  });

  test('is given up in the end, and then gets one dial at a time', async () => {
    const { peer, states, sendPing } = await openPeer();
    proxy.freeze(node.endpoint);
    const { answer } = await sendPing();
    await time.advance(7_000);
    expect(await answer).toMatchObject({ message: expect.stringContaining('has been silent') });
    for (let second = 0; second < 60; second++) {
      await time.advance(1_000);
      await new Promise(setImmediate);
    }
    expect(states.slice(1).every(({ kind }) => kind === 'connecting')).toBe(true);
    proxy.thaw();
    await time.advance(2_000);
    await until(() => peer.connected && proxy.open === 1);
    // The first connection and its replacement, and then for about 70 s one dial per timeout of 5
    // s.
    expect(proxy.dials).toBeLessThanOrEqual(2 + 70 / 5);
  });
});
