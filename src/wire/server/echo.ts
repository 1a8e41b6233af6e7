import { Client, credentials, Server, ServerCredentials } from '@grpc/grpc-js';
import { KvError } from '../../core/errors.js';
import { passThrough, defineRawMethod } from '../messages/services.js';

const PATH = '/quorate.bench.Echo/Echo';

/**
 * Starts a bare grpc-js server on a free port of 127.0.0.1 that returns every request unchanged.
 * `kvctl bench --echo` compares the store with it, to show the cost of gRPC itself.
 */
export function startEchoServer(): Promise<{ readonly endpoint: string; close(): void }> {
  const server = new Server();
  server.addService(
    { echo: defineRawMethod(PATH) },
    {
      echo(call: { request: Buffer }, callback: (error: null, bytes: Buffer) => void) {
        callback(null, call.request);
      },
    },
  );
  return new Promise((resolve, reject) => {
    server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, port) => {
      if (error === null) {
        resolve({ endpoint: `127.0.0.1:${port}`, close: () => server.forceShutdown() });
      } else {
        reject(
          new KvError('UNAVAILABLE', `the echo server could not bind a port: ${error.message}`),
        );
      }
    });
  });
}

/** A client of the echo server, with one connection. */
export interface EchoClient {
  /** Throws UNAVAILABLE when the call fails. */
  echo(bytes: Buffer): Promise<void>;
  close(): void;
}

export function openEchoClient(endpoint: string): EchoClient {
  const client = new Client(endpoint, credentials.createInsecure(), {
    // The server is on this machine, so no proxy may be used.
    'grpc.enable_http_proxy': 0,
  });
  return {
    echo: (bytes) =>
      new Promise((resolve, reject) => {
        client.makeUnaryRequest(PATH, passThrough, passThrough, bytes, (error) => {
          if (error === null) resolve();
          else reject(new KvError('UNAVAILABLE', `${endpoint}: ${error.message}`));
        });
      }),
    close: () => client.close(),
  };
}
