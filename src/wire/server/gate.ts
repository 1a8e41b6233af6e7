// The authorization check ("gate") that wraps every gRPC method of a node. It identifies the caller
// from the connection, checks the permission that `method-rules.ts` requires, and then runs the
// handler.
//
// A caller is the remote end of one connection. Its `principal` is the role and name in its TLS
// certificate, and is undefined without TLS. Each caller gets its own `AccessGuard`, which checks
// its permissions, and its own service instances, which use that guard.

import type { EventEmitter } from 'node:events';
import type { ServiceDefinition, StatusObject, UntypedServiceImplementation } from '@grpc/grpc-js';
import type { Caller, CallerLookup } from '../../core/access/caller.js';
import { asBuffer } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import type { Clock } from '../../io/ports/clock.js';
import { v1 } from '../messages/messages.js';
import { decodeBody } from '../messages/range-codec.js';
import { CLUSTER_SERVICE } from '../messages/services.js';
import { toGrpcStatus } from './grpc-status.js';
import type { ForwardCall, Forwarder } from './forwarder.js';
import { AccessGuard, type AccessControl } from '../access/access-guard.js';
import type { MethodPermission, ServicePermissions } from '../access/method-rules.js';

/** The limit on the caller's address in a relayed call, which ends up in the audit log. */
const MAX_CLAIMED_ADDRESS_CHARACTERS = 64;

export interface GateOptions<Services> {
  readonly nodeId: string;
  /** Looks up the caller by the remote address of its connection. */
  readonly callerOf: CallerLookup;
  /** The roles, revocations and audit log. Undefined on a node that does not use TLS. */
  readonly access: AccessControl | undefined;
  /** Creates the services for one connection. They must check every key with the given guard. */
  readonly createServices: (guard: AccessGuard) => Services;
  readonly clock: Clock;
}

/** The signature that all gRPC handlers share. Only those with a single response get a callback. */
type Handler = (
  call: EventEmitter & { getPeer(): string },
  callback?: (error: StatusObject | null, response?: Buffer) => void,
) => void;

interface Method<Services> {
  /** The method's name in the audit log, such as `Kv.Get`. */
  readonly name: string;
  readonly permission: MethodPermission;
  readonly responseStream: boolean;
  readonly getHandler: (services: Services) => Handler;
}

/** The guard and the service instances of one caller. They are created on its first call. */
interface CallerServices<Services> {
  readonly guard: AccessGuard;
  readonly services: Services;
}

/** Authorizes each gRPC call, and dispatches it to the service instances of its caller. */
export class Gate<Services> {
  readonly #servicesByCaller = new WeakMap<Caller, CallerServices<Services>>();
  /** The methods that `Cluster.Forward` may relay, by gRPC path. */
  readonly #forwardable = new Map<string, Method<Services>>();

  constructor(
    private readonly options: GateOptions<Services>,
    private readonly forwarder: Forwarder,
  ) {}

  /** Returns the handlers to register for a service, each wrapped in the authorization check. */
  wrapService<Service extends ServiceDefinition>(
    service: Service,
    permissions: ServicePermissions<Service>,
    getHandlers: (services: Services) => UntypedServiceImplementation,
  ): UntypedServiceImplementation {
    const gated: UntypedServiceImplementation = {};
    for (const [key, { path, requestStream, responseStream }] of Object.entries(service)) {
      const method: Method<Services> = {
        // For example, `/quorate.v1.Kv/Get` becomes `Kv.Get`.
        name: path.slice(path.lastIndexOf('.') + 1).replace('/', '.'),
        permission: permissions[key as keyof Service],
        responseStream,
        getHandler: (services) => getHandlers(services)[key] as Handler,
      };
      const isForward = path === CLUSTER_SERVICE.forward.path;
      if (!requestStream && !isForward) this.#forwardable.set(path, method);
      const handler: Handler = (call, callback) => {
        try {
          const caller = this.#requireCaller(call.getPeer());
          if (isForward) this.#forward(call as ForwardCall, caller);
          else this.#authorize(caller, method)(call, callback);
        } catch (error) {
          const status = toGrpcStatus(error, this.options.nodeId);
          // A streaming call has no callback. grpc-js fails it when it emits `error`.
          if (callback === undefined) call.emit('error', status);
          else callback(status);
        }
      };
      gated[key] = handler;
    }
    return gated;
  }

  /**
   * Throws if the connection is unknown. It must not be treated as a client without TLS, because
   * such a client may call every method.
   */
  #requireCaller(from: string): Caller {
    const caller = this.options.callerOf(from);
    if (caller !== undefined) return caller;
    throw new KvError('UNAUTHENTICATED', 'the node does not know this connection');
  }

  /** Returns the caller's handler for the method. Throws if the caller may not call it. */
  #authorize(caller: Caller, { name, permission, getHandler }: Method<Services>): Handler {
    let callerServices = this.#servicesByCaller.get(caller);
    if (callerServices === undefined) {
      const guard = this.#createGuard(caller);
      callerServices = { guard, services: this.options.createServices(guard) };
      this.#servicesByCaller.set(caller, callerServices);
    }
    const refusal = callerServices.guard.checkMethod(name, permission);
    if (refusal !== undefined) throw refusal;
    return getHandler(callerServices.services);
  }

  #createGuard(caller: Caller): AccessGuard {
    return new AccessGuard(caller, this.options.access, this.options.clock);
  }

  /**
   * Handles `Cluster.Forward`, which wraps a call for a named member. `request.caller` is set only
   * if another node has already relayed the call. There are three cases:
   *
   * - This node is that member. It authorizes and runs the call as if it had arrived directly.
   * - It is not, and the call was already relayed. The call fails, so that it cannot loop.
   * - Otherwise, this node relays the call to the member.
   */
  #forward(call: ForwardCall, sender: Caller): void {
    const request = decodeBody(() => v1.ForwardRequest.decode(call.request), 'ForwardRequest');
    const caller = request.caller ? this.#resolveForwardedCaller(request.caller, sender) : sender;
    const method = this.#forwardable.get(request.method);
    if (method === undefined) throw invalidArgument('method', 'cannot be forwarded');
    const { nodeId } = this.options;
    if (request.node === nodeId) {
      // Unwrap the call in place, so that the handler sees the inner request.
      Object.assign(call, { request: asBuffer(request.request) });
      const handler = this.#authorize(caller, method);
      // `Forward` responds with a stream. A streaming handler writes to it directly, and a unary
      // handler's response is written by this callback.
      handler(call, (error, response) => {
        if (error) return void call.emit('error', error);
        call.write(response as Buffer);
        call.end();
      });
    } else if (request.caller) {
      throw new KvError('UNAVAILABLE', `${nodeId} answers at the address of another member`);
    } else this.forwarder.forward(call, request, caller, method.responseStream);
  }

  /**
   * Returns the original caller of a call that `sender` has relayed. The claimed identity is
   * trusted only if `sender` has a node certificate: a node already has all permissions, so it
   * gains none by naming another caller. The audit log names both.
   */
  #resolveForwardedCaller(claimed: v1.IForwardedCaller, sender: Caller): Caller {
    const from = `${claimed.from?.slice(0, MAX_CLAIMED_ADDRESS_CHARACTERS)} through ${sender.principal?.name ?? sender.from}`;
    // A sender without TLS cannot vouch for an identity, so the claim is ignored.
    if (sender.principal === undefined) return { from, principal: undefined };
    const forbidden = this.#createGuard(sender).checkMethod('Cluster.Forward for others', 'node');
    if (forbidden !== undefined) throw forbidden;
    const { role, name, serial, notBeforeMs, renewedAtMs } = claimed as v1.ForwardedCaller;
    const principal = { role, name, serial, notBeforeMs, renewedAtMs };
    // The forwarding node may not have read a revocation yet.
    const revocationReason = this.options.access?.revocations.findRejectionReason(principal);
    if (revocationReason === undefined) return { from, principal };
    this.options.access?.audit.record({
      audit: 'refused',
      principal,
      from,
      message: revocationReason,
    });
    throw new KvError('UNAUTHENTICATED', revocationReason);
  }
}
