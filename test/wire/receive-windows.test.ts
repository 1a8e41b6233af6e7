import { once } from 'node:events';
import { connect } from 'node:http2';
import { expect, onTestFinished, test } from 'vitest';
import { FrameWriter } from '../../src/wire/channel/frame-writer.js';
import { v1 } from '../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../src/wire/messages/services.js';
import { startFakeNode } from '../support/fake-node.js';
import { eventually } from '../support/processes.js';
import { TcpProxy } from '../support/tcp-proxy.js';
import { HELLO } from './raw-client.js';

const MIB = 1024 * 1024;

/** A node 60 ms away. */
async function farNode(wideChannels: number): Promise<string> {
  const node = await startFakeNode({ wideChannels });
  const proxy = await TcpProxy.start(node.endpoint);
  proxy.delayMs = 30;
  onTestFinished(() => {
    proxy[Symbol.dispose]();
    return node.server.close(0);
  });
  return proxy.endpoint;
}

async function channelTo(endpoint: string) {
  const session = connect(`http://${endpoint}`).on('error', () => {});
  onTestFinished(() => session.destroy());
  const headers = { ':method': 'POST', 'content-type': 'application/grpc' };
  const stream = session.request({ ...headers, ':path': KV_SERVICE.channel.path });
  const write = (frame: FrameWriter) =>
    new Promise((resolve) => {
      stream.write(Buffer.concat(frame.asMessage()), resolve);
    });
  await write(new FrameWriter().hello(HELLO));
  await once(
    stream.on('error', () => {}),
    'data',
  );
  let id = 0;
  const channel = {
    window: () => session.remoteSettings.initialWindowSize,
    async sendUntilWindowIs(bytes: number) {
      while (channel.window() !== bytes) {
        const frame = new FrameWriter();
        frame.call({ id: ++id, kind: v1.CallKind.CALL_PING, body: new Uint8Array(MIB) });
        await write(frame);
      }
    },
  };
  return channel;
}

test('a far channel has a window of 8 MiB while it is busy', async () => {
  const channel = await channelTo(await farNode(42));
  expect(channel.window()).toBe(MIB);
  await channel.sendUntilWindowIs(8 * MIB);
  await eventually('it gives the memory back', () => channel.window() === MIB);
  await channel.sendUntilWindowIs(8 * MIB);
});

test('it borrows only the places that no other channel has', async () => {
  const endpoint = await farNode(3);
  const busy = await channelTo(endpoint);
  await busy.sendUntilWindowIs(3 * MIB);
  const others = [await channelTo(endpoint), await channelTo(endpoint), await channelTo(endpoint)];
  await busy.sendUntilWindowIs(MIB);
  expect(others.map((other) => other.window())).toEqual([MIB, MIB, 65_535]);
});
