// A node that is started with `--import reroute.js?PORT=PROXY_PORT&...` dials those ports through
// their proxies. All nodes share one member list, so addresses alone cannot delay only some links.
import { Socket } from 'node:net';

/** For each port that this process dials through a proxy, the port of that proxy. */
const routes = new Map(new URL(import.meta.url).searchParams);

const connect = Reflect.get(Socket.prototype, 'connect');
Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
  // `net.connect` passes its arguments in one array.
  const list = Array.isArray(args[0]) ? (args[0] as unknown[]) : args;
  const options = list[0] as { port?: number | string };
  const port = routes.get(String(options.port));
  if (port !== undefined) list[0] = { ...options, port: Number(port) };
  return Reflect.apply(connect, this, args) as Socket;
};
