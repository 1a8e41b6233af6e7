import { status as grpcStatus, type ServerWritableStream } from '@grpc/grpc-js';
import type { Caller } from '../../core/access/caller.js';
import { SMALL_BYTES, type ByteAccount } from '../../core/byte-budget.js';
import { bufferOf } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import { systemClock } from '../../io/ports/clock.js';
import { systemPorts } from '../../io/ports/system-ports.js';
import { UnaryCaller } from '../client/unary-calls.js';
import type { PeerLink } from '../links/peer-link.js';
import { v1 } from '../messages/messages.js';
import { CLUSTER_SERVICE } from '../messages/services.js';
import { toGrpcStatus } from './grpc-status.js';
import type { NodeSecurity } from '../tls/node-security.js';
import { accountOf } from './unary-accounts.js';

/** For one connection. Each call with values may hold a whole frame here, until its caller has read the answer. */
const MAX_LARGE_CALLS = 64;

export type ForwardCall = ServerWritableStream<Buffer, Buffer>;

export interface ForwarderOptions {
  readonly nodeId: string;
  /** The links to the other members, as of now. */
  readonly links?: readonly Pick<
    PeerLink,
    'nodeId' | 'address' | 'resolvedAddress' | 'state' | 'hurry'
  >[];
  /** False for a member that has not accepted this node, which may be a copy. Default: true. */
  readonly mayForwardTo?: (member: string) => boolean;
  /** Absent if the node accepts every connection, and none has TLS. */
  readonly security?: NodeSecurity | undefined;
}

/**
 * Passes calls on to other members, for callers who cannot reach them.
 *
 * The caller names a member, never an address. The address is that of this node's own link, and
 * only while that is connected: the old address of a member that is down may belong to anybody.
 */
export class Forwarder {
  /** At most two for a member: with TLS, and without. */
  readonly #connections = new Map<string, UnaryCaller>();
  /** By the account of the caller's connection. */
  readonly #largeCalls = new WeakMap<ByteAccount, Set<ForwardCall>>();

  constructor(private readonly options: ForwarderOptions) {}

  /** Throws a KvError if nothing was sent. */
  forward(
    call: ForwardCall,
    request: v1.ForwardRequest,
    { from, principal }: Caller,
    isStream: boolean,
  ): void {
    const { node, method } = request;
    const connection = this.#connectionTo(node, principal !== undefined);
    const account = accountOf(call);
    const large = this.#largeCalls.get(account) ?? new Set();
    if (method.startsWith('/quorate.v1.Kv/') || request.request.length > SMALL_BYTES) {
      if (large.size >= MAX_LARGE_CALLS) {
        const why = `a node forwards at most ${MAX_LARGE_CALLS} requests of a connection at once`;
        throw new KvError('OVERLOADED', why);
      }
      this.#largeCalls.set(account, large.add(call));
    }
    const forwarded = { node, method, request: request.request, caller: { from, ...principal } };
    const leftMs = Number(call.getDeadline()) - systemClock.wallMs();
    let unreadBytes = 0;
    const gone = new AbortController();
    const count = (bytes: number): void => {
      if (gone.signal.aborted) return;
      unreadBytes += bytes;
      account.buffer(bytes);
    };
    call.once('cancelled', () => {
      large.delete(call);
      count(-unreadBytes);
      gone.abort();
    });
    const answered = connection.run({
      path: CLUSTER_SERVICE.forward.path,
      bytes: v1.ForwardRequest.encode(forwarded).finish(),
      outcome: 'unknown',
      isStream: isStream || leftMs === Infinity,
      timeoutMs: Math.min(leftMs, MAX_TIMEOUT_MS),
      traceparent: call.metadata.get('traceparent')[0]?.toString(),
      signal: gone.signal,
      onMessage(answer) {
        count(answer.length);
        call.write(bufferOf(answer), () => count(-answer.length));
      },
    });
    answered.then(
      () => call.end(),
      (error: KvError) => {
        const isOnTheWay = error.node === connection.target.endpoint;
        call.emit('error', isOnTheWay ? this.#statusOnTheWay(error) : toGrpcStatus(error, node));
      },
    );
  }

  close(): void {
    for (const connection of this.#connections.values()) connection.close();
  }

  /** The status names no outcome, because only the caller knows whether its call changes anything. */
  #statusOnTheWay({ code, message }: KvError) {
    return {
      code: code === 'INCOMPATIBLE' ? grpcStatus.UNIMPLEMENTED : grpcStatus.UNAVAILABLE,
      details: `from ${this.options.nodeId} to ${message}`,
    };
  }

  /** A caller without an identity must not borrow this node's, so its calls travel without TLS. */
  #connectionTo(member: string, hasIdentity: boolean): UnaryCaller {
    const { nodeId, links, mayForwardTo, security } = this.options;
    const link = links?.find((each) => each.nodeId === member);
    if (link?.state.kind !== 'connected' || mayForwardTo?.(member) === false) {
      const why = link ? link.state.reason || `it has not accepted ${nodeId}` : 'it is no member';
      throw new KvError('UNAVAILABLE', `${nodeId} cannot reach ${member.slice(0, 64)}: ${why}`);
    }
    const name = `${member} ${hasIdentity}`;
    const known = this.#connections.get(name);
    // A link can outlive its DNS name, for example while a Kubernetes namespace is being deleted.
    const endpoint = link.resolvedAddress ?? link.address;
    if (known?.target.endpoint === endpoint) return known;
    known?.close();
    const tls =
      hasIdentity && security ? { ...security.dialOptions(member), allowPlain: false } : undefined;
    const target = { ...systemPorts, endpoint, tls };
    const made = new UnaryCaller(target, DEFAULT_TIMEOUT_MS);
    this.#connections.set(name, made);
    return made;
  }
}
