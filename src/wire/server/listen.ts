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

/** Loopback addresses. If the machine lacks one of them, no client can use it either. */
export const LOOPBACK = /^(?:127\.|::1$)/;
const NOT_HERE = /EADDRNOTAVAIL|EAFNOSUPPORT/;

/** Listens on one IP address, and returns the port. */
type Bind = (address: string, port: number) => Promise<number>;

/**
 * Binds the server to all addresses of `listen`, a `host:port`, and returns the port. With only one
 * of them, clients of the others might reach another program. Throws
 * UNAVAILABLE with the address that cannot be used.
 */
export async function listenOn(bind: Bind, listen: string): Promise<number> {
  const colon = listen.lastIndexOf(':');
  const host = listen.slice(0, colon).replace(/^\[|\]$/g, '');
  const addresses = await addressesOf(host, listen);
  let port = Number(listen.slice(colon + 1));
  let bound = 0;
  let missing: KvError | undefined;
  for (const address of addresses) {
    try {
      // With port 0, the other addresses get the port of the first one.
      port = await bind(address, port);
      bound += 1;
    } catch (error) {
      const message = (error as Error).message;
      const problem = bindError(listen, addresses.length > 1 ? address : undefined, message);
      if (!LOOPBACK.test(address) || !NOT_HERE.test(message)) throw problem;
      missing = problem;
    }
  }
  if (bound === 0 && missing !== undefined) throw missing;
  return port;
}

async function addressesOf(host: string, listen: string): Promise<readonly string[]> {
  try {
    const found = await lookup(host, { all: true });
    return [...new Set(found.map(({ address }) => address))];
  } catch (error) {
    throw bindError(listen, undefined, (error as Error).message);
  }
}

/** For `listen` of Node.js. Without a host it takes `::`, or `0.0.0.0` if the kernel has no IPv6. */
export function listenOptions(host: string, port: number): ListenOptions {
  return { port, exclusive: true, ...(host !== '::' && { host }) };
}

/**
 * A node's port. gRPC does not listen by itself, and gets its connections from here.
 *
 * It listens exclusively. By default the workers of `node:cluster` share a port, so two nodes with
 * different data would answer under one name.
 */
export function openPort(onConnection: (socket: Socket) => void) {
  const servers: Server[] = [];
  return {
    async bind(this: void, host: string, port: number) {
      const server = createServer({ noDelay: true }, onConnection);
      await once(server.listen(listenOptions(host, port)), 'listening');
      // Accepting fails while file handles are used up. That is logged elsewhere, and passes.
      servers.push(server.on('error', () => {}));
      return (server.address() as AddressInfo).port;
    },
    /** Accepts no more connections. */
    stop() {
      for (const server of servers) server.close();
    },
  };
}

/** `address` is given if the host has several. */
function bindError(listen: string, address: string | undefined, message: string): KvError {
  const which = address === undefined ? 'the address' : `${address}, one of its addresses,`;
  const isElsewhere = NOT_HERE.test(message);
  const why = message.includes('EADDRINUSE')
    ? `${which} is in use by another process`
    : isElsewhere
      ? `${which} does not belong to this machine`
      : address === undefined
        ? message
        : `${address}, one of its addresses: ${message}`;
  const advice = isElsewhere
    ? 'Give an address of this machine with --listen, or [::]:PORT for all of them. Other nodes use the address in the member list.'
    : 'Stop the process that listens there (see `ss -ltnp`), or give another address with --listen.';
  return new KvError('UNAVAILABLE', `cannot listen on ${listen}: ${why}`, { node: listen, advice });
}
