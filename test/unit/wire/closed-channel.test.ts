// Tests a channel's attempts to connect. The lookup of the name may take 30 s, the dial 5 s and the
// greeting 5 s. The pause between attempts is at most 2 s, unless the node is at its connection
// limit or has another cluster or protocol. `states` gets an entry per failed attempt.

import { spawn } from 'node:child_process';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import dns from 'node:dns';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { queryObjects } from 'node:v8';
import { expect, onTestFinished, test, vi } from 'vitest';
import { connect as connectKv } from '../../../src/index.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { LinkState } from '../../../src/io/messages/link.js';
import { systemRandom, type Random } from '../../../src/io/ports/random.js';
import { ChannelClient } from '../../../src/wire/channel/channel-client.js';
import { NodeConnection } from '../../../src/wire/connection/node-connection.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { startRawServer } from './raw-server.js';

/** A channel with real sockets, whose own timers are virtual. */
function channelTo(endpoint: string, random: Partial<Random> = {}) {
  const time = createVirtualTime();
  const sockets: Socket[] = [];
  const onSocket = (message: unknown) => void sockets.push((message as { socket: Socket }).socket);
  subscribe('net.client.socket', onSocket);
  const states: LinkState[] = [];
  const channel = new ChannelClient({
    endpoint,
    path: KV_SERVICE.channel.path,
    hello: {},
    onState: (state) => states.push(state),
    retryRefused: false,
    limits: DEFAULT_LIMITS,
    clock: time.clock,
    timers: time.timers,
    random: { ...systemRandom, ...random },
  });
  onTestFinished(async () => {
    unsubscribe('net.client.socket', onSocket);
    await channel.close(0);
  });
  return { time, sockets, states, channel };
}

/** The port of a stopped process whose queue of connections is full, so that it drops packets. */
async function portThatDrops(): Promise<number> {
  const [port = 0] = await freePorts(1);
  const code = `require('net').createServer().listen({ host: '127.0.0.1', port: ${port}, backlog: 1 }, () => {
    console.log('listens');
    process.kill(process.pid, 'SIGSTOP');
  })`;
  const child = spawn(process.execPath, ['-e', code], { stdio: ['ignore', 'pipe', 'ignore'] });
  onTestFinished(() => void child.kill('SIGKILL'));
  await once(child.stdout, 'data');
  // With a backlog of 1, Linux queues two connections.
  for (let i = 0; i < 2; i++) {
    const filler = connect(port, '127.0.0.1').on('error', () => {});
    onTestFinished(() => void filler.destroy());
    await once(filler, 'connect');
  }
  return port;
}

test('each failed attempt to connect dials once', async () => {
  const { time, sockets, states } = channelTo(`127.0.0.1:${(await freePorts(1))[0]}`);
  for (let attempts = 1; attempts < 10; attempts++) {
    await eventually('the attempt fails', () => states.length === attempts);
    await time.advance(2_000);
  }
  await eventually('the last attempt fails', () => states.length === 10);
  expect(sockets).toHaveLength(10);
});

test('attempts to reach a frozen node leave no socket and no connection in memory', async () => {
  let accepted = 0;
  const frozen = createServer((socket) => {
    accepted++;
    socket.on('error', () => {}).resume();
  });
  await once(frozen.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void frozen.close());
  const before = queryObjects(NodeConnection, { format: 'count' });
  const { time, sockets } = channelTo(`127.0.0.1:${(frozen.address() as AddressInfo).port}`);
  for (let attempts = 1; attempts <= 10; attempts++) {
    await eventually('it dials', () => accepted >= attempts);
    expect(sockets.filter(({ destroyed }) => !destroyed).length).toBeLessThanOrEqual(1);
    // The timeout of the greeting, and the longest pause.
    await time.advance(7_000);
  }
  await eventually('sockets close', () => sockets.slice(0, -1).every(({ closed }) => closed));
  sockets.length = 0;
  await eventually(
    'they are collected',
    // Not one for each of the ten attempts.
    () => queryObjects(NodeConnection, { format: 'count' }) <= before + 2,
  );
});

// Only Linux has the address 127.0.0.2 without being told.
test.runIf(process.platform === 'linux')(
  'a name whose first address is frozen leads to the next',
  async () => {
    const node = await startRawServer();
    onTestFinished(() => node.close());
    const port = Number(node.endpoint.split(':')[1]);
    const frozen = createServer((socket) => socket.on('error', () => {}).resume());
    await once(frozen.listen(port, '127.0.0.2'), 'listening');
    onTestFinished(() => void frozen.close());
    const found = ['127.0.0.2', '127.0.0.1'].map((address) => ({ address, family: 4 }));
    const lookup = vi.spyOn(dns.promises, 'lookup').mockResolvedValue(found as never);
    onTestFinished(() => lookup.mockRestore());
    const { time, sockets, channel } = channelTo(`nodes.invalid:${port}`, { fraction: () => 0 });
    await eventually('it dials', () => sockets.length === 1);
    // After this delay, the next address is dialed in parallel.
    await time.advance(250);
    await eventually('it is open', () => channel.open);
    expect(sockets.map(({ destroyed }) => destroyed)).toEqual([true, false]);
  },
);

test.runIf(process.platform === 'linux')(
  'a dial that gets no answer is reported as such, and leaves no socket',
  async () => {
    const { time, sockets, states, channel } = channelTo(`127.0.0.1:${await portThatDrops()}`);
    await eventually('it dials', () => sockets.length === 1);
    await time.advance(5_000);
    expect(states).toMatchObject([
      { message: expect.stringContaining('did not accept a connection') },
    ]);
    await time.advance(2_000);
    await eventually('it dials again', () => sockets.length === 2);
    await channel.close(0);
    expect(sockets.map(({ destroyed }) => destroyed)).toEqual([true, true]);
  },
);

test('a slow lookup does not use up the time for the greeting, and is reported as such if it never ends', async () => {
  const lookup = vi.spyOn(dns.promises, 'lookup').mockReturnValue(new Promise(() => {}));
  onTestFinished(() => lookup.mockRestore());
  const { time, states } = channelTo('slow.invalid:7101');
  await eventually('it looks the name up', () => lookup.mock.calls.length > 0);
  await time.advance(15_000);
  expect(states).toEqual([]);
  await time.advance(15_000);
  expect(states).toMatchObject([
    { message: expect.stringContaining('could not be resolved within') },
  ]);
});

test('connect says that it was still waiting for the lookup', async () => {
  const lookup = vi.spyOn(dns.promises, 'lookup').mockReturnValue(new Promise(() => {}));
  onTestFinished(() => lookup.mockRestore());
  await expect(
    connectKv({ endpoints: 'slower.invalid:7101', connectTimeoutMs: 20 }),
  ).rejects.toThrow('slower.invalid:7101: no answer yet to the lookup');
});
