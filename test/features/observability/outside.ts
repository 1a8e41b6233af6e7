// Preloaded into kvctl, this puts it outside of the cluster's network: connections to the ports in
// UNREACHABLE go to the port INSTEAD.
import { Socket } from 'node:net';

const { UNREACHABLE = '', INSTEAD } = process.env;
const connect = Reflect.get(Socket.prototype, 'connect') as (...args: unknown[]) => Socket;

Socket.prototype.connect = function (this: Socket, ...args: unknown[]) {
  const [options] = args.flat() as [{ port?: number }];
  if (UNREACHABLE.split(',').includes(String(options.port))) options.port = Number(INSTEAD);
  return connect.apply(this, args);
};
