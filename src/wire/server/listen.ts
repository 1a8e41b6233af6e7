// Opens a node's TCP port, and turns bind errors into messages with advice for the operator.

import { lookup } from 'node:dns/promises';
import { once } from 'node:events';
import {
  createServer,
  type AddressInfo,
  type ListenOptions,
  type Server,
  type Socket,
} from 'node:net';
import { KvError } from '../../core/errors.js';

/**
 * Matches loopback addresses. A loopback address that the machine lacks can be skipped, because no
 * client can use it either.
 */
export const LOOPBACK = /^(?:127\.|::1$)/;
/** Matches the errors for an address that this machine does not have. */
const ADDRESS_UNAVAILABLE = /EADDRNOTAVAIL|EAFNOSUPPORT/;

/** Listens on one IP address, and returns the port. */
type Bind = (address: string, port: number) => Promise<number>;

/**
 * Binds every IP address that the `host:port` in `listen` resolves to, and returns the port. If
 * only one were bound, clients of the others might reach another program. Throws UNAVAILABLE,
 * naming the address that cannot be used.
 */
export async function listenOn(bind: Bind, listen: string): Promise<number> {
  const addresses = await resolveAddresses(listen);
  let port = Number(listen.slice(listen.lastIndexOf(':') + 1));
  let boundCount = 0;
  let skippedLoopbackError: KvError | undefined;
  for (const address of addresses) {
    try {
      // With port 0, the other addresses get the port of the first one.
      port = await bind(address, port);
      boundCount += 1;
    } catch (error) {
      const message = (error as Error).message;
      const problem = bindError(listen, addresses.length > 1 ? address : undefined, message);
      if (!LOOPBACK.test(address) || !ADDRESS_UNAVAILABLE.test(message)) throw problem;
      skippedLoopbackError = problem;
    }
  }
  if (boundCount === 0 && skippedLoopbackError !== undefined) throw skippedLoopbackError;
  return port;
}

/** Returns the IP addresses of a `host:port`. Throws UNAVAILABLE if the host is unknown. */
export async function resolveAddresses(listen: string): Promise<readonly string[]> {
  const host = listen.slice(0, listen.lastIndexOf(':')).replace(/^\[|\]$/g, '');
  try {
    const found = await lookup(host, { all: true });
    return [...new Set(found.map(({ address }) => address))];
  } catch (error) {
    throw bindError(listen, undefined, (error as Error).message);
  }
}

/**
 * Builds the options for Node.js's `listen`. The host `::` is omitted, so that Node.js falls back
 * to `0.0.0.0` if the kernel has no IPv6.
 */
export function listenOptions(host: string, port: number): ListenOptions {
  return { port, exclusive: true, ...(host !== '::' && { host }) };
}

/**
 * Creates the TCP listener for a node's port. grpc-js does not listen itself, but receives its
 * connections from here.
 *
 * The port is bound exclusively. By default, the workers of `node:cluster` share a port, so two
 * nodes with different data would respond at one address.
 */
export function openPort(onConnection: (socket: Socket) => void) {
  const servers: Server[] = [];
  const sockets = new Set<Socket>();
  const accept = (socket: Socket): void => {
    sockets.add(socket.once('close', () => sockets.delete(socket)));
    onConnection(socket);
  };
  return {
    async bind(this: void, host: string, port: number) {
      const server = createServer({ noDelay: true }, accept);
      await once(server.listen(listenOptions(host, port)), 'listening');
      // Accepting fails while file descriptors are exhausted. That is temporary, and is logged
      // elsewhere.
      servers.push(server.on('error', () => {}));
      return (server.address() as AddressInfo).port;
    },
    /** Stops accepting connections. */
    stop() {
      for (const server of servers) server.close();
    },
    /** Resolves when the connections that are open now have closed. */
    async waitUntilClosed() {
      await Promise.all(
        Array.from(
          sockets,
          (socket) => new Promise((resolve) => void socket.once('close', resolve)),
        ),
      );
    },
    /** Closes all connections at once. */
    destroy() {
      for (const socket of sockets) socket.destroy();
    },
  };
}

/** `address` is set if the host name resolves to several addresses. */
function bindError(listen: string, address: string | undefined, message: string): KvError {
  const which = address === undefined ? 'the address' : `${address}, one of its addresses,`;
  const isNotLocal = ADDRESS_UNAVAILABLE.test(message);
  const reason = message.includes('EADDRINUSE')
    ? `${which} is in use by another process`
    : isNotLocal
      ? `${which} does not belong to this machine`
      : address === undefined
        ? message
        : `${address}, one of its addresses: ${message}`;
  const advice = isNotLocal
    ? 'Give an address of this machine with --listen, or [::]:PORT for all of them. Other nodes use the address in the member list.'
    : 'Stop the process that listens there (see `ss -ltnp`), or give another address with --listen (for kvctl dev, --port).';
  return new KvError('UNAVAILABLE', `cannot listen on ${listen}: ${reason}`, {
    node: listen,
    advice,
  });
}
