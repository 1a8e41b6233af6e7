// The authorization check that wraps every gRPC method of a node. It identifies the caller from the
// connection, checks the permission that `method-rules.ts` requires, and then runs the handler.

import type { EventEmitter } from 'node:events';
import type { ServiceDefinition, StatusObject, UntypedServiceImplementation } from '@grpc/grpc-js';
import type { Caller, CallerOf } from '../../core/access/caller.js';
import { bufferOf } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import type { Clock } from '../../io/ports/clock.js';
import { v1 } from '../messages/messages.js';
import { decodeBody } from '../messages/range-codec.js';
import { CLUSTER_SERVICE } from '../messages/services.js';
import { toGrpcStatus } from '../server/grpc-status.js';
import type { ForwardCall, Forwarder } from '../server/forwarder.js';
import { Guard, type AccessControl } from './guard.js';
import type { Right, Rights } from './method-rules.js';

export interface GateOptions<Services> {
  readonly nodeId: string;
  /** Looks up the caller by the remote address of its connection. */
  readonly callerOf: CallerOf;
  /** Undefined on a node that has no TLS identity. */
  readonly access: AccessControl | undefined;
  /** Creates the services for one connection. They must check every key with the given guard. */
  readonly servicesFor: (guard: Guard) => Services;
  readonly clock: Clock;
}

/** The signature that all gRPC handlers share. Only those with a single response get a callback. */
type Handler = (
  call: EventEmitter & { getPeer(): string },
  callback?: (error: StatusObject | null, answer?: Buffer) => void,
) => void;

interface Method<Services> {
  /** The method's name in the audit log, such as `Kv.Get`. */
  readonly name: string;
  readonly right: Right;
  readonly responseStream: boolean;
  readonly handlerOf: (services: Services) => Handler;
}

/** The guard and the service instances of one caller. They are created on its first call. */
interface Admitted<Services> {
  readonly guard: Guard;
  readonly services: Services;
}

/** Authorizes each gRPC call, and dispatches it to the service instances of its caller. */
export class Gate<Services> {
  readonly #admitted = new WeakMap<Caller, Admitted<Services>>();
  /** The methods that `Cluster.Forward` may relay, by gRPC path. */
  readonly #forwardable = new Map<string, Method<Services>>();

  constructor(
    private readonly options: GateOptions<Services>,
    private readonly forwarder: Forwarder,
  ) {}

  /** Returns the handlers to register for a service, each wrapped in the authorization check. */
  before<Service extends ServiceDefinition>(
    service: Service,
    rights: Rights<Service>,
    handlersOf: (services: Services) => UntypedServiceImplementation,
  ): UntypedServiceImplementation {
    const gated: UntypedServiceImplementation = {};
    for (const [key, { path, requestStream, responseStream }] of Object.entries(service)) {
      const method: Method<Services> = {
        name: path.slice(path.lastIndexOf('.') + 1).replace('/', '.'),
        right: rights[key as keyof Service],
        responseStream,
        handlerOf: (services) => handlersOf(services)[key] as Handler,
      };
      const isForward = path === CLUSTER_SERVICE.forward.path;
      if (!requestStream && !isForward) this.#forwardable.set(path, method);
      const handler: Handler = (call, callback) => {
        try {
          const caller = this.#callerOf(call.getPeer());
          if (isForward) this.#forward(call as ForwardCall, caller);
          else this.#admit(caller, method)(call, callback);
        } catch (error) {
          const status = toGrpcStatus(error, this.options.nodeId);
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
  #callerOf(from: string): Caller {
    const caller = this.options.callerOf(from);
    if (caller !== undefined) return caller;
    throw new KvError('UNAUTHENTICATED', 'the node does not know this connection');
  }

  /** Returns the caller's handler for the method. Throws if the caller may not call it. */
  #admit(caller: Caller, { name, right, handlerOf }: Method<Services>): Handler {
    let admitted = this.#admitted.get(caller);
    if (admitted === undefined) {
      const guard = this.#guardOf(caller);
      admitted = { guard, services: this.options.servicesFor(guard) };
      this.#admitted.set(caller, admitted);
    }
    const refusal = admitted.guard.checkMethod(name, right);
    if (refusal !== undefined) throw refusal;
    return handlerOf(admitted.services);
  }

  #guardOf(caller: Caller): Guard {
    return new Guard(caller, this.options.access, this.options.clock);
  }

  /**
   * Handles `Cluster.Forward`, which wraps a call for a named member. If this node is that member,
   * it authorizes and runs the call as if it had arrived directly. Otherwise it relays the call,
   * unless another node has already relayed it.
   */
  #forward(call: ForwardCall, sender: Caller): void {
    const request = decodeBody(() => v1.ForwardRequest.decode(call.request), 'ForwardRequest');
    const caller = request.caller ? this.#vouchedFor(request.caller, sender) : sender;
    const method = this.#forwardable.get(request.method);
    if (method === undefined) throw invalidArgument('method', 'is none that can be forwarded');
    const { nodeId } = this.options;
    if (request.node === nodeId) {
      Object.assign(call, { request: bufferOf(request.request) });
      const handler = this.#admit(caller, method);
      handler(call, (error, answer) => {
        if (error) return void call.emit('error', error);
        call.write(answer as Buffer);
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
  #vouchedFor(told: v1.IForwardedCaller, sender: Caller): Caller {
    const from = `${told.from?.slice(0, 64)} through ${sender.principal?.name ?? sender.from}`;
    if (sender.principal === undefined) return { from, principal: undefined };
    const forbidden = this.#guardOf(sender).checkMethod('Cluster.Forward for others', 'node');
    if (forbidden !== undefined) throw forbidden;
    const { role, name, serial, notBeforeMs } = told as v1.ForwardedCaller;
    const principal = { role, name, serial, notBeforeMs };
    // The forwarding node may not have read a revocation yet.
    const revoked = this.options.access?.revocations.refusalOf(principal);
    if (revoked === undefined) return { from, principal };
    this.options.access?.audit.record({ audit: 'refused', principal, from, message: revoked });
    throw new KvError('UNAUTHENTICATED', revoked);
  }
}
