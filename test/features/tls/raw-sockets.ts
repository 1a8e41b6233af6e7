import { once } from 'node:events';
import { connect as connectTcp, type AddressInfo, type Server, type Socket } from 'node:net';
import { connect as connectTls, type ConnectionOptions, type TLSSocket } from 'node:tls';

export function openTcp(endpoint: string): Socket {
  return connectTcp(Number(endpoint.split(':')[1]), '127.0.0.1').on('error', () => {});
}

/** Presents the key and the certificate in `pem`, also one that the SDK would not send. */
export function openTls(
  endpoint: string,
  pem?: string,
  options: ConnectionOptions = {},
): TLSSocket {
  const own = pem === undefined ? {} : { key: pem, cert: pem };
  return connectTls({
    socket: options.socket ?? openTcp(endpoint),
    rejectUnauthorized: false,
    ALPNProtocols: ['h2'],
    ...own,
    ...options,
  }).on('error', () => {});
}

/** `HTTP/2` if the node has accepted the connection, and otherwise its refusal. */
export async function verdictOn(socket: Socket): Promise<string> {
  const [bytes] = (await once(socket, 'data')) as [Buffer];
  return bytes[0] === 0 ? 'HTTP/2' : bytes.toString().trim();
}

/** Lets a server of the test listen on a free port. */
export async function listening(server: Server): Promise<Disposable & { endpoint: string }> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { endpoint, [Symbol.dispose]: () => void server.close() };
}
