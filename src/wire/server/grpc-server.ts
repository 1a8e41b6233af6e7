// Assembles a node's gRPC server. A call passes through these layers:
//
// 1. `openPort` accepts the TCP connection. With TLS, `TlsListener` authenticates it.
// 2. The connection is injected into grpc-js, whose interceptor charges calls to a memory budget.
//    `StreamLimits` tells the client how many calls it may have open.
// 3. `Gate` checks the caller's permission, and calls the handler in that caller's `Services`.
// 4. If the method is `channel`, a `ServerChannel` takes over the stream.

import {
  logVerbosity,
  Server,
  ServerCredentials,
  setLogVerbosity,
  type handleBidiStreamingCall,
  type ServiceDefinition,
  type UntypedServiceImplementation,
} from '@grpc/grpc-js';
import { HealthImplementation } from 'grpc-health-check';
import type { Caller } from '../../core/access/caller.js';
import type { ByteBudget, ByteLimits } from '../../core/byte-budget.js';
import { SMALL_MEMORY } from '../../core/memory-plan.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { Limits } from '../../core/limits.js';
import type { Log } from '../../io/ports/log.js';
import type { Timers } from '../../io/ports/timers.js';
import { Gate, type GateOptions } from './gate.js';
import {
  ADMIN_PERMISSIONS,
  CLUSTER_PERMISSIONS,
  KV_PERMISSIONS,
  PEER_PERMISSIONS,
  type ServicePermissions,
} from '../access/method-rules.js';
import { createBudgets } from '../channel/call-budgets.js';
import type { ChannelHost } from '../channel/channel-host.js';
import { ServerChannel } from '../channel/channel-server.js';
import { maxMessageBytes, buildServerOptions } from '../connection/grpc-options.js';
import { Forwarder, type ForwarderOptions } from './forwarder.js';
import { GrpcStream } from './grpc-stream.js';
import { listenOn, openPort } from './listen.js';
import { addReflection } from './reflection.js';
import { createAccountingInterceptor } from './unary-accounts.js';
import { onHttp2Server, widenReceiveWindow } from './http2-streams.js';
import { StreamLimits } from './stream-limits.js';
import { RefusalLog } from '../channel/refusal-log.js';
import {
  ADMIN_SERVICE,
  CLUSTER_SERVICE,
  HEALTH_SERVICES,
  IDENTITY_HEALTH,
  KV_SERVICE,
  PEER_SERVICE,
  type HealthService,
} from '../messages/services.js';
import { TlsListener } from '../tls/listener.js';

/** The caller of every connection on a node that has no TLS identity. */
const ANONYMOUS_CALLER: Caller = { from: '', principal: undefined };

/** The handlers that serve one connection, with that caller's permissions. */
export interface Services {
  readonly kv: UntypedServiceImplementation;
  readonly kvChannel: ChannelHost;
  readonly peerChannel: ChannelHost;
  readonly cluster: UntypedServiceImplementation;
  readonly admin: UntypedServiceImplementation;
}

export interface GrpcServerOptions
  extends Omit<GateOptions<Services>, 'callerOf'>, ForwarderOptions {
  /** The `host:port` to listen on. Port 0 selects a free port. */
  readonly listen: string;
  readonly limits: Limits;
  /** The memory limits for calls. Default: those of a small node. */
  readonly memory?: ByteLimits | undefined;
  /** Estimates the sizes of stored records, so that memory can be reserved before a read. */
  readonly sizes: RecordSizes;
  readonly timers: Timers;
  readonly log: Log;
}

export type GrpcServer = Awaited<ReturnType<typeof startGrpcServer>>;

/** Starts the server. Throws UNAVAILABLE with the address if it cannot listen there. */
export async function startGrpcServer(options: GrpcServerOptions) {
  const { listen, security, limits, clock, timers, log, sizes, memory = SMALL_MEMORY } = options;
  // Logs refused clients, without repeating the same refusal.
  const refusals = new RefusalLog(log, timers);
  // The dependencies that the interceptor and the channels share.
  const ports = { clock, timers, log, refusals, sizes, maxMessageBytes: maxMessageBytes(limits) };
  const { clientBudget, peerBudget } = createBudgets(memory);
  // Stop grpc-js from printing to stderr. Its callers receive the same errors, and log them.
  setLogVerbosity(logVerbosity.NONE);
  const server = new Server({
    ...buildServerOptions(limits),
    interceptors: [createAccountingInterceptor(clientBudget, ports, options.nodeId)],
    ...(security && { 'grpc.max_connection_idle_ms': security.ports.limits.idleMs }),
  });
  // Divides the memory for unary calls among the connections, by limiting their HTTP/2 streams.
  const streamLimits = new StreamLimits(memory.bufferBytes);
  // In-memory test clusters can run in Bun and Deno, whose HTTP/2 servers differ. There, every
  // connection keeps the fixed stream limit from `buildServerOptions`.
  if (!('bun' in process.versions || 'deno' in process.versions))
    onHttp2Server(server, (created) => streamLimits.manage(created));
  /** The open channels, each with the remote `ADDRESS:PORT` of its connection. */
  const channels = new Map<ServerChannel, string>();
  // The listener calls back when it wants to close a connection gracefully. The channels of that
  // connection are then drained: they end once their calls have completed.
  const tlsListener =
    security &&
    new TlsListener(security, server, (drainedAddress) => {
      for (const [channel, from] of channels) if (from === drainedAddress) channel.drain();
    });
  const removeChannel = (channel: ServerChannel): void => void channels.delete(channel);
  const createChannelHandler =
    (host: ChannelHost, budget: ByteBudget): handleBidiStreamingCall<Buffer, Buffer> =>
    (call) => {
      // Enlarge HTTP/2's flow-control window, so that large messages do not stall.
      widenReceiveWindow(call);
      const stream = new GrpcStream(call, host.nodeId);
      channels.set(
        new ServerChannel(stream, host, { ...ports, budget }, removeChannel),
        stream.remoteAddress,
      );
    };
  // Relays an operator's calls to members that the operator cannot reach directly.
  const forwarder = new Forwarder(options);
  const callerOf = (from: string) => (tlsListener ? tlsListener.callerOf(from) : ANONYMOUS_CALLER);
  const gate = new Gate({ ...options, callerOf }, forwarder);
  const addService = <S extends ServiceDefinition>(
    service: S,
    permissions: ServicePermissions<S>,
    getHandlers: (services: Services) => UntypedServiceImplementation,
  ): void => server.addService(service, gate.wrapService(service, permissions, getHandlers));
  addService(KV_SERVICE, KV_PERMISSIONS, ({ kv, kvChannel }) => ({
    ...kv,
    channel: createChannelHandler(kvChannel, clientBudget),
  }));
  addService(PEER_SERVICE, PEER_PERMISSIONS, ({ peerChannel }) => ({
    channel: createChannelHandler(peerChannel, peerBudget),
  }));
  addService(CLUSTER_SERVICE, CLUSTER_PERMISSIONS, ({ cluster }) => cluster);
  addService(ADMIN_SERVICE, ADMIN_PERMISSIONS, ({ admin }) => admin);
  const health = new HealthImplementation(
    Object.fromEntries(
      [...HEALTH_SERVICES, IDENTITY_HEALTH].map((service) => [service, 'NOT_SERVING' as const]),
    ),
  );
  const servingServices = new Set<HealthService>();
  const setServing = (service: HealthService, serving: boolean): void => {
    // The library notifies watchers even if nothing has changed.
    if (servingServices.has(service) === serving) return;
    if (serving) servingServices.add(service);
    else servingServices.delete(service);
    health.setStatus(service, serving ? 'SERVING' : 'NOT_SERVING');
  };
  // Health checks and reflection need no permission. Any accepted connection may use them.
  health.addToServer(server);
  addReflection(server);
  // grpc-js does not listen itself. It is handed each connection through an injector.
  const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
  const tcp = openPort((socket) =>
    tlsListener ? tlsListener.onConnection(socket) : injector.injectConnection(socket),
  );
  let port: number;
  try {
    port = await listenOn(tcp.bind, listen);
  } catch (error) {
    tcp.stop();
    tlsListener?.stop();
    server.forceShutdown();
    throw error;
  }
  return {
    /** The `host:port` that the server listens on, with the actual port. */
    address: listen.replace(/:\d+$/, `:${port}`),
    port,
    /** The number of calls in flight on all channels. */
    get inFlight() {
      let calls = 0;
      for (const channel of channels.keys()) calls += channel.inFlight;
      return calls;
    },
    /** Lists the channels of SDK clients, which are those without a peer node id. */
    clients: () =>
      [...channels]
        .filter(([{ peerNodeId }]) => peerNodeId === '')
        .map(([{ inFlight, memoryWaits }, address]) => ({ address, inFlight, waits: memoryWaits })),
    /** Reports the memory that calls currently hold, and how many calls have waited for memory. */
    budgets: () => ({
      callBytes: clientBudget.workBytes + peerBudget.workBytes,
      bufferBytes: clientBudget.bufferBytes + peerBudget.bufferBytes,
      memoryWaits: clientBudget.waits + peerBudget.waits,
    }),
    /** Sets a service's status in the standard health check. All services start as not serving. */
    setServing,
    /**
     * Stops accepting calls, waits up to `graceMs` for those in flight, and closes all connections.
     */
    async close(graceMs: number) {
      for (const service of HEALTH_SERVICES) setServing(service, false);
      refusals.stop();
      tcp.stop();
      tlsListener?.stop();
      for (const channel of channels.keys()) channel.drain();
      // Ignore the callback, and wait for the sockets instead. grpc-js does not wait for a session
      // that has begun to close, and on Node.js 24 that is every session.
      server.tryShutdown(() => {});
      await waitAtMost(tcp.waitUntilClosed(), timers, graceMs);
      server.forceShutdown();
      forwarder.close();
      // grpc-js only half-closes a socket, which a frozen client would keep open. TLS must be
      // destroyed before TCP.
      tlsListener?.destroy();
      tcp.destroy();
    },
  };
}

function waitAtMost(task: Promise<void>, timers: Timers, limitMs: number): Promise<void> {
  return new Promise((resolve) => {
    const cancelTimer = timers.after(limitMs, resolve);
    void task.then(cancelTimer).then(resolve);
  });
}
