import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { Transform } from 'node:stream';
import { expect, onTestFinished, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { DEFAULT_CALL_OPTIONS, type NodeResponse } from '../../../src/io/messages/link.js';
import { systemClock as clock } from '../../../src/io/ports/clock.js';
import { systemRandom as random } from '../../../src/io/ports/random.js';
import { systemTimers as timers } from '../../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { recordOf, startFakeNode, text, until } from '../../support/fake-node.js';

test('a link says that it is transferring while a large value trickles up or down', async () => {
  const node = await startFakeNode();
  let isSlow = false;
  /** Passes on 100 bytes every 2 ms while `isSlow` is set, and everything at once otherwise. */
  const throttle = () =>
    new Transform({
      transform(chunk: Buffer, _, done) {
        const pass = (at: number): void => {
          if (!isSlow || at >= chunk.length) return done(null, chunk.subarray(at));
          this.push(chunk.subarray(at, at + 100));
          timers.after(2, () => pass(at + 100));
        };
        pass(0);
      },
    });
  const sockets: Socket[] = [];
  const proxy = createServer((near) => {
    const far = connect(Number(node.endpoint.split(':')[1]), '127.0.0.1');
    sockets.push(...[near, far].map((socket) => socket.setNoDelay().on('error', () => {})));
    near.pipe(throttle()).pipe(far).pipe(throttle()).pipe(near);
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  const { port } = proxy.address() as AddressInfo;
  const link = createGrpcLinker({ clock, timers, random }).open(`127.0.0.1:${port}`, () => {});
  onTestFinished(async () => {
    await link.close(0);
    for (const socket of sockets) socket.destroy();
    proxy.close();
    await node.server.close(0);
  });
  await until(() => link.welcome !== undefined);

  const large = recordOf('k', 'x'.repeat(1_000_000), 1);
  for (const [kind, record] of [
    ['put', large],
    ['get', NO_BYTES],
  ] as const) {
    expect(link.isTransferring).toBe(false);
    isSlow = true;
    const answer = new Promise<NodeResponse>((onResponse) => {
      link.send({
        kind,
        key: text('k'),
        record,
        options: { ...DEFAULT_CALL_OPTIONS, level: 'ONE' },
        fresh: true,
        timeoutMs: 50_000,
        onResponse,
      });
    });
    await until(() => link.isTransferring === true);
    isSlow = false;
    expect(await answer).toMatchObject({ code: undefined });
  }
});
