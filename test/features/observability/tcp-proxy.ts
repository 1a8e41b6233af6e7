import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';

/** A port on 127.0.0.1 that leads to `targets` by turns, with a delay in each direction. */
export async function startProxy(targets: readonly string[], port = 0) {
  const sockets = new Set<Socket>();
  let accepted = 0;
  const pipe = (from: Socket, to: Socket, delayMs: () => number): void => {
    sockets.add(from.setNoDelay());
    let sent: Promise<unknown> = Promise.resolve();
    const later = (act: () => void): void => {
      const due = new Promise((resolve) => setTimeout(resolve, delayMs()));
      sent = Promise.all([sent, due]).then(act);
    };
    from.on('data', (bytes) => later(() => to.write(bytes)));
    from.on('close', () => later(() => to.destroy())).on('error', () => {});
  };
  const server = createServer((client) => {
    const target = targets[accepted++ % targets.length] as string;
    const node = connect(Number(target.split(':')[1]), '127.0.0.1');
    pipe(client, node, () => proxy.thereMs);
    pipe(node, client, () => proxy.backMs);
  });
  await once(server.listen(port, '127.0.0.1'), 'listening');
  const proxy = {
    endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    thereMs: 0,
    backMs: 0,
    [Symbol.dispose]() {
      server.close();
      for (const socket of sockets) socket.destroy();
    },
  };
  return proxy;
}
