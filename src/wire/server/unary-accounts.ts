// Memory accounting for unary gRPC calls. Each connection gets accounts (byte counters) in the
// node's shared memory budget, so that one client's large requests or unread responses cannot
// exhaust the node's memory.
//
// 1. The interceptor links each new call to the accounts of its connection.
// 2. The first chunk of the request reveals the request's size.
// 3. For a large request, `chargeUntilClosed` counts the bytes that the client may send at once.
// 4. `readWhenMemoryFree` pauses the stream until the budget has memory for the remaining bytes.
// 5. A request with lists waits in `listAccountOf` for the memory to decode them.
// 6. The handler uses `accountOf` to count the memory of its own work.

import type { Http2Session, Http2Stream } from 'node:http2';
import { ServerInterceptingCall, type ServerInterceptor } from '@grpc/grpc-js';
import { ByteAccount, ByteBudget, SMALL_BYTES } from '../../core/byte-budget.js';
import { KvError } from '../../core/errors.js';
import type { ChannelPorts } from '../channel/channel-host.js';
import { MESSAGE_PREFIX_BYTES } from '../messages/frame-writer.js';
import { streamOf, type ServerCall } from './http2-streams.js';
import { toGrpcStatus } from './grpc-status.js';

/** The memory that one connection's calls hold, excluding its bidirectional streams. */
interface Accounts {
  /** The bytes of executing calls, and of their responses until those have been sent. */
  readonly calls: ByteAccount;
  /**
   * The start of each large request, up to HTTP/2's initial flow-control window. The client may
   * send that much without permission, so these bytes are counted but cannot be made to wait.
   */
  readonly windows: ByteAccount;
  /**
   * The remainder of large requests. These bytes are freed only by executing the call. If they were
   * counted in `calls`, a call could wait forever for memory that its own request holds.
   */
  readonly uploads: ByteAccount;
  /**
   * The decoded lists of executing calls. They have a budget of their own, or a batch could wait
   * forever for memory that its own items hold.
   */
  readonly lists: ByteAccount;
}

const accountsByStream = new WeakMap<object, Accounts>();

/**
 * Returns the `calls` account of the connection on which a unary or server-streaming call arrived.
 */
export function accountOf(call: ServerCall): ByteAccount {
  return (accountsByStream.get(streamOf(call)) as Accounts).calls;
}

export function listAccountOf(call: ServerCall): ByteAccount {
  return (accountsByStream.get(streamOf(call)) as Accounts).lists;
}

/**
 * Creates the interceptor that accounts for each unary or server-streaming call. grpc-js buffers a
 * whole request before it calls the handler, so large requests must be limited here.
 *
 * The interceptor also prevents a leak. A handler releases its memory on the event `cancelled`. If
 * a call's deadline passes while its request is arriving, grpc-js would start the handler but never
 * emit that event. The `ServerInterceptingCall` wrapper drops such a call.
 */
export function createAccountingInterceptor(
  budget: ByteBudget,
  { refusals, maxMessageBytes }: Pick<ChannelPorts, 'refusals' | 'maxMessageBytes'>,
  nodeId: string,
): ServerInterceptor {
  const accountsBySession = new WeakMap<Http2Session, Accounts>();
  const listBudget = new ByteBudget(budget.limits);
  const openAccounts = (session: Http2Session, from: string): Accounts => {
    // The budget calls this when memory runs out and it has chosen this connection to close.
    const evict = (reason: string): void => {
      refusals.record('OVERLOADED', from, reason);
      session.destroy();
    };
    const newAccount = () => new ByteAccount(budget, evict);
    const accounts = {
      calls: newAccount(),
      windows: newAccount(),
      uploads: newAccount(),
      lists: new ByteAccount(listBudget, evict),
    };
    session.once('close', () => Object.values(accounts).forEach((account) => account.close()));
    accountsBySession.set(session, accounts);
    return accounts;
  };
  return ({ requestStream }, nextCall) => {
    const call = new ServerInterceptingCall(nextCall);
    // The call's underlying HTTP/2 stream. Its session is the connection.
    const stream = streamOf({ call });
    const { session } = stream;
    // Calls that stream their requests are not accounted for here.
    if (requestStream || session === undefined) return call;
    const accounts = accountsBySession.get(session) ?? openAccounts(session, call.getPeer());
    accountsByStream.set(stream, accounts);
    stream.prependOnceListener('data', (chunk: Buffer) => {
      // Read the request's length from the gRPC message prefix: one flag byte, then four bytes of
      // length. Small requests need no accounting, and grpc-js rejects oversized ones.
      const bytes = chunk.length < MESSAGE_PREFIX_BYTES ? 0 : chunk.readUInt32BE(1);
      if (bytes <= SMALL_BYTES || bytes > maxMessageBytes) return;
      // Discard the remaining data once the call has ended, because a paused stream would never
      // close.
      stream.once('finish', () => stream.removeAllListeners('data').resume());
      // Limit this connection's share, so that it cannot fill the buffers by itself. It may have a
      // quarter of all buffer memory, or only the per-connection limit while memory is scarce.
      const { connectionBytes, bufferBytes } = budget.limits;
      const maxShareBytes = budget.isUnderPressure ? connectionBytes : bufferBytes / 4;
      if (accounts.windows.bufferBytes > maxShareBytes) {
        const reason = 'this connection has too many large requests in progress';
        return call.sendStatus(toGrpcStatus(new KvError('OVERLOADED', reason), nodeId));
      }
      const windowBytes = Math.min(bytes, session.localSettings.initialWindowSize ?? bytes);
      chargeUntilClosed(stream, accounts.windows, windowBytes);
      if (bytes > windowBytes) readWhenMemoryFree(stream, accounts.uploads, bytes - windowBytes);
    });
    return call;
  };
}

function chargeUntilClosed(stream: Http2Stream, account: ByteAccount, bytes: number): void {
  stream.once('close', () => account.chargeBuffer(-bytes));
  account.chargeBuffer(bytes);
}

function readWhenMemoryFree(stream: Http2Stream, account: ByteAccount, bytes: number): void {
  const chargeAndResume = (): void => chargeUntilClosed(stream.resume(), account, bytes);
  if (account.hasCapacityFor(bytes)) return chargeAndResume();
  // Queue for memory, and leave the queue if the stream closes first.
  stream.pause().once('close', () => account.withdraw(chargeAndResume));
  account.wait(chargeAndResume);
}
