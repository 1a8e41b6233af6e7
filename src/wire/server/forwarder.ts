import { status as grpcStatus, type ServerWritableStream } from '@grpc/grpc-js';
import type { Caller } from '../../core/access/caller.js';
import { SMALL_BYTES, type ByteAccount } from '../../core/byte-budget.js';
import { asBuffer } from '../../core/bytes.js';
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

/**
 * The limit on large forwarded calls per client connection. Each may hold a full-size message here
 * until its caller has read the response.
 */
const MAX_LARGE_CALLS = 64;
/** The caller supplies the member id, so an error message quotes only this much of it. */
const MAX_QUOTED_ID_CHARACTERS = 64;

export type ForwardCall = ServerWritableStream<Buffer, Buffer>;

export interface ForwarderOptions {
  readonly nodeId: string;
  /** The current links to the other members. */
  readonly links: readonly Pick<
    PeerLink,
    'nodeId' | 'address' | 'resolvedAddress' | 'state' | 'reconnectNow'
  >[];
  /**
   * Returns false if this node may be a clone (started from a copy of another node's data), and the
   * member has not accepted it yet. The member may then belong to the original cluster.
   */
  readonly mayForwardTo: (member: string) => boolean;
  /** Absent if the node does not use TLS, and so accepts every connection. */
  readonly security?: NodeSecurity | undefined;
}

/**
 * Relays `Cluster.Forward` calls to other members, for operator tools that cannot reach them
 * directly.
 *
 * The caller names a member, never an address. The call goes to the address of this node's own link
 * to that member, and only while the link is connected, because the old address of a member that is
 * down may now belong to anyone.
 */
export class Forwarder {
  /** At most two connections per member: one with TLS and one without. */
  readonly #connections = new Map<string, UnaryCaller>();
  /** The large calls in flight, keyed by the memory account of the caller's connection. */
  readonly #largeCalls = new WeakMap<ByteAccount, Set<ForwardCall>>();

  constructor(private readonly options: ForwarderOptions) {}

  /**
   * Relays the call and streams its responses back. `principal` is the role and name in the
   * caller's TLS certificate, if it has one. `isStream` says whether the wrapped method responds
   * with a stream. Throws a KvError if the call could not be sent.
   */
  forward(
    call: ForwardCall,
    request: v1.ForwardRequest,
    { from, principal }: Caller,
    isStream: boolean,
  ): void {
    const { node, method } = request;
    const hasCertificate = principal !== undefined;
    const connection = this.#getConnection(node, hasCertificate);
    // The account tracks the memory that the caller's connection holds on this node.
    const account = accountOf(call);
    const largeCalls = this.#largeCalls.get(account) ?? new Set();
    // Every key-value call counts as large, because its response may contain large values.
    if (method.startsWith('/quorate.v1.Kv/') || request.request.length > SMALL_BYTES) {
      if (largeCalls.size >= MAX_LARGE_CALLS) {
        const reason = `a node forwards at most ${MAX_LARGE_CALLS} requests of a connection at once`;
        throw new KvError('OVERLOADED', reason);
      }
      this.#largeCalls.set(account, largeCalls.add(call));
    }
    const forwarded = { node, method, request: request.request, caller: { from, ...principal } };
    const remainingMs = Number(call.getDeadline()) - systemClock.wallMs();
    let unreadBytes = 0;
    const callerAbort = new AbortController();
    // Charges the account for responses that the caller has not read yet. A negative number
    // releases bytes. When the call ends, all its bytes are released at once, so later changes are
    // ignored.
    const chargeBuffer = (bytes: number): void => {
      if (callerAbort.signal.aborted) return;
      unreadBytes += bytes;
      account.chargeBuffer(bytes);
    };
    // grpc-js emits `cancelled` whenever a call ends, even after a normal response.
    call.once('cancelled', () => {
      largeCalls.delete(call);
      chargeBuffer(-unreadBytes);
      callerAbort.abort();
    });
    const completion = connection.run({
      path: CLUSTER_SERVICE.forward.path,
      bytes: v1.ForwardRequest.encode(forwarded).finish(),
      // If the connection fails, the member may or may not have executed the call.
      outcome: 'unknown',
      // An infinite deadline cannot be sent. `UnaryCaller` omits the deadline header for streams,
      // so a call without a deadline is sent as a stream.
      isStream: isStream || remainingMs === Infinity,
      timeoutMs: Math.min(remainingMs, MAX_TIMEOUT_MS),
      traceparent: call.metadata.get('traceparent')[0]?.toString(),
      signal: callerAbort.signal,
      onMessage(response) {
        chargeBuffer(response.length);
        call.write(asBuffer(response), () => chargeBuffer(-response.length));
      },
    });
    completion.then(
      () => call.end(),
      (error: KvError) => {
        // `error.node` says where the error arose. It is the member's node id if the member
        // responded with the error, and the endpoint (HOST:PORT) if the connection failed.
        const isTransportFailure = error.node === connection.target.endpoint;
        call.emit(
          'error',
          isTransportFailure ? this.#transportFailureStatus(error) : toGrpcStatus(error, node),
        );
      },
    );
  }

  close(): void {
    for (const connection of this.#connections.values()) connection.close();
  }

  /**
   * Builds the status for a failure between this node and the member. It states no outcome, because
   * only the caller knows whether its call modifies anything.
   */
  #transportFailureStatus({ message }: KvError) {
    return {
      code: grpcStatus.UNAVAILABLE,
      details: `from ${this.options.nodeId} to ${message}`,
    };
  }

  /**
   * Returns the connection to the member, and opens it if necessary. A caller without a TLS
   * certificate must not borrow this node's, so its calls are relayed without TLS.
   */
  #getConnection(member: string, hasCertificate: boolean): UnaryCaller {
    const { nodeId, links, mayForwardTo, security } = this.options;
    const link = links.find((each) => each.nodeId === member);
    if (link?.state.kind !== 'connected' || !mayForwardTo(member)) {
      const reason = link
        ? link.state.reason || `it has not accepted ${nodeId}`
        : 'it is not a member';
      throw new KvError(
        'UNAVAILABLE',
        `${nodeId} cannot reach ${member.slice(0, MAX_QUOTED_ID_CHARACTERS)}: ${reason}`,
      );
    }
    const connectionKey = `${member} ${hasCertificate}`;
    const existing = this.#connections.get(connectionKey);
    // Prefer the IP address, because a link can outlive its DNS name, for example while a
    // Kubernetes namespace is being deleted.
    const endpoint = link.resolvedAddress ?? link.address;
    if (existing?.target.endpoint === endpoint) return existing;
    existing?.close();
    const tls =
      hasCertificate && security
        ? { ...security.dialOptions(member), allowPlain: false }
        : undefined;
    const target = { ...systemPorts, endpoint, tls };
    const created = new UnaryCaller(target, DEFAULT_TIMEOUT_MS);
    this.#connections.set(connectionKey, created);
    return created;
  }
}
