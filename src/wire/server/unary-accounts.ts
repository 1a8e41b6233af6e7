import type { Http2Session, Http2Stream } from 'node:http2';
import { ServerInterceptingCall, type ServerInterceptor } from '@grpc/grpc-js';
import { ByteAccount, SMALL_BYTES, type ByteBudget } from '../../core/byte-budget.js';
import { KvError } from '../../core/errors.js';
import type { ChannelPorts } from '../channel/channel-server.js';
import { MESSAGE_PREFIX_BYTES } from '../channel/frame-writer.js';
import { streamOf, type ServerCall } from '../channel/http2-streams.js';
import { toGrpcStatus } from './grpc-status.js';

/** What the calls of one connection hold, apart from its channels. */
interface Accounts {
  /** For the work of calls, and for their answers until those have left. */
  readonly calls: ByteAccount;
  /** For the first window of each request, which comes unasked. Nothing waits for these bytes. */
  readonly windows: ByteAccount;
  /** For the rest of requests. Work must not wait for these bytes, because only work frees them. */
  readonly uploads: ByteAccount;
}

const accountsOf = new WeakMap<object, Accounts>();

/** The account of the connection on which a call with a single request has come. */
export function accountOf(call: ServerCall): ByteAccount {
  return (accountsOf.get(streamOf(call)) as Accounts).calls;
}

/**
 * Sees each call with a single request before its message, and gives it the accounts of its
 * connection. grpc-js receives a request whole, so a large one is paused until it has room.
 *
 * grpc-js would also start the handler of a call whose deadline has passed before its request ended,
 * and never emit `cancelled` on it. A ServerInterceptingCall drops such a call. So every handler gets
 * that event at the end of its call, and may give back then what it has taken.
 */
export function unaryAccounts(
  budget: ByteBudget,
  { refusals, maxMessageBytes }: Pick<ChannelPorts, 'refusals' | 'maxMessageBytes'>,
  nodeId: string,
): ServerInterceptor {
  const ofSession = new WeakMap<Http2Session, Accounts>();
  const open = (session: Http2Session, from: string): Accounts => {
    const evict = (why: string): void => {
      refusals.refused('OVERLOADED', from, why);
      session.destroy();
    };
    const another = () => new ByteAccount(budget, evict);
    const accounts = { calls: another(), windows: another(), uploads: another() };
    session.once('close', () => Object.values(accounts).forEach((account) => account.close()));
    ofSession.set(session, accounts);
    return accounts;
  };
  return ({ requestStream }, below) => {
    const call = new ServerInterceptingCall(below);
    const stream = streamOf({ call });
    const { session } = stream;
    if (requestStream || session === undefined) return call;
    const accounts = ofSession.get(session) ?? open(session, call.getPeer());
    accountsOf.set(stream, accounts);
    const { windows, uploads } = accounts;
    stream.prependOnceListener('data', (chunk: Buffer) => {
      const bytes = chunk.length < MESSAGE_PREFIX_BYTES ? 0 : chunk.readUInt32BE(1);
      if (bytes <= SMALL_BYTES || bytes > maxMessageBytes) return;
      // The rest of a call that has ended is dropped. A paused stream would never close.
      stream.once('finish', () => stream.removeAllListeners('data').resume());
      // One connection alone cannot crowd the buffers.
      const { connectionBytes, bufferBytes } = budget.limits;
      if (windows.bufferBytes > (budget.isCrowded ? connectionBytes : bufferBytes / 4)) {
        const why = 'this connection has too many large requests in progress';
        return call.sendStatus(toGrpcStatus(new KvError('OVERLOADED', why), nodeId));
      }
      const windowBytes = Math.min(bytes, session.localSettings.initialWindowSize ?? bytes);
      holdUntilClosed(stream, windows, windowBytes);
      if (bytes > windowBytes) readInTurn(stream, uploads, bytes - windowBytes);
    });
    return call;
  };
}

function holdUntilClosed(stream: Http2Stream, account: ByteAccount, bytes: number): void {
  stream.once('close', () => account.buffer(-bytes));
  account.buffer(bytes);
}

function readInTurn(stream: Http2Stream, account: ByteAccount, bytes: number): void {
  const claim = (): void => holdUntilClosed(stream.resume(), account, bytes);
  if (account.hasRoomFor(bytes)) return claim();
  stream.pause().once('close', () => account.withdraw(claim));
  account.wait(claim);
}
