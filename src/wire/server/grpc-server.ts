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
import { ByteBudget, type ByteLimits } from '../../core/byte-budget.js';
import { SMALL_MEMORY } from '../../core/memory-plan.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { Limits } from '../../core/limits.js';
import type { Log } from '../../io/ports/log.js';
import type { Timers } from '../../io/ports/timers.js';
import { Gate, type GateOptions } from '../access/gate.js';
import {
  ADMIN_RIGHTS,
  CLUSTER_RIGHTS,
  KV_RIGHTS,
  PEER_RIGHTS,
  type Rights,
} from '../access/method-rules.js';
import { ServerChannel, type ChannelHost, type ChannelStream } from '../channel/channel-server.js';
import { maxMessageBytes, serverOptions } from '../client/grpc-options.js';
import { Forwarder, type ForwarderOptions } from './forwarder.js';
import { listenOn, openPort } from './listen.js';
import { addReflection } from './reflection.js';
import { unaryAccounts } from './unary-accounts.js';
import { widenReceiveWindow } from '../channel/http2-streams.js';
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
import { Listener } from '../tls/listener.js';

/** A node without an identity treats all connections alike. */
const ANYBODY: Caller = { from: '', principal: undefined };

/** What serves one connection. */
export interface Services {
  readonly kv: UntypedServiceImplementation;
  readonly kvChannel: ChannelHost;
  readonly peerChannel: ChannelHost;
  readonly cluster: UntypedServiceImplementation;
  readonly admin: UntypedServiceImplementation;
}

export interface GrpcServerOptions
  extends Omit<GateOptions<Services>, 'callerOf'>, ForwarderOptions {
  /** `host:port`; port 0 takes a free one. */
  readonly listen: string;
  readonly limits: Limits;
  /** Default: that of a small node. */
  readonly memory?: ByteLimits | undefined;
  readonly sizes: RecordSizes;
  readonly timers: Timers;
  readonly log: Log;
}

export type GrpcServer = Awaited<ReturnType<typeof startGrpcServer>>;

/** Starts the server. Throws UNAVAILABLE with the address if it cannot listen there. */
export async function startGrpcServer(options: GrpcServerOptions) {
  const { listen, security, limits, clock, timers, log, sizes, memory = SMALL_MEMORY } = options;
  const refusals = new RefusalLog(log, timers);
  const ports = { clock, timers, log, refusals, sizes, maxMessageBytes: maxMessageBytes(limits) };
  const ofClients = new ByteBudget(memory);
  // The call of a client waits for calls between nodes, so those have a budget of their own. A node
  // speaks for many clients, and is never evicted.
  const { callBytes } = memory;
  const ofPeers = new ByteBudget({ callBytes, connectionBytes: callBytes, bufferBytes: Infinity });
  // Stops gRPC from printing to stderr. Its callers get the same errors, and log them.
  setLogVerbosity(logVerbosity.NONE);
  const server = new Server({
    ...serverOptions(limits),
    interceptors: [unaryAccounts(ofClients, ports, options.nodeId)],
    ...(security && { 'grpc.max_connection_idle_ms': security.ports.limits.idleMs }),
  });
  /** The open channels, each with the remote `ADDRESS:PORT` of its connection. */
  const channels = new Map<ServerChannel, string>();
  const listener =
    security &&
    new Listener(security, server, (drained) => {
      for (const [channel, from] of channels) if (from === drained) channel.drain();
    });
  const forget = (channel: ServerChannel): void => void channels.delete(channel);
  const serve =
    (host: ChannelHost, budget: ByteBudget): handleBidiStreamingCall<Buffer, Buffer> =>
    (stream: ChannelStream) => {
      widenReceiveWindow(stream);
      channels.set(new ServerChannel(stream, host, { ...ports, budget }, forget), stream.getPeer());
    };
  const forwarder = new Forwarder(options);
  const callerOf = (from: string) => (listener ? listener.callerOf(from) : ANYBODY);
  const gate = new Gate({ ...options, callerOf }, forwarder);
  const add = <S extends ServiceDefinition>(
    service: S,
    rights: Rights<S>,
    handlersOf: (services: Services) => UntypedServiceImplementation,
  ): void => server.addService(service, gate.before(service, rights, handlersOf));
  add(KV_SERVICE, KV_RIGHTS, ({ kv, kvChannel }) => ({
    ...kv,
    channel: serve(kvChannel, ofClients),
  }));
  add(PEER_SERVICE, PEER_RIGHTS, ({ peerChannel }) => ({
    channel: serve(peerChannel, ofPeers),
  }));
  add(CLUSTER_SERVICE, CLUSTER_RIGHTS, ({ cluster }) => cluster);
  add(ADMIN_SERVICE, ADMIN_RIGHTS, ({ admin }) => admin);
  const health = new HealthImplementation(
    Object.fromEntries(
      [...HEALTH_SERVICES, IDENTITY_HEALTH].map((service) => [service, 'NOT_SERVING' as const]),
    ),
  );
  const served = new Set<HealthService>();
  const setServing = (service: HealthService, serving: boolean): void => {
    // The library notifies watchers even if nothing has changed.
    if (served.has(service) === serving) return;
    if (serving) served.add(service);
    else served.delete(service);
    health.setStatus(service, serving ? 'SERVING' : 'NOT_SERVING');
  };
  // Health and reflection need no right. Whoever the listener has accepted may use them.
  health.addToServer(server);
  addReflection(server);
  const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
  const tcp = openPort((socket) =>
    listener ? listener.onArrival(socket) : injector.injectConnection(socket),
  );
  let port: number;
  try {
    port = await listenOn(tcp.bind, listen);
  } catch (error) {
    tcp.stop();
    listener?.stop();
    server.forceShutdown();
    throw error;
  }
  return {
    /** `host:port` that it listens on, the real port included. */
    address: listen.replace(/:\d+$/, `:${port}`),
    port,
    /** Calls of channels that are not answered yet. */
    get inFlight() {
      let calls = 0;
      for (const channel of channels.keys()) calls += channel.inFlight;
      return calls;
    },
    /** The channels of SDKs. */
    clients: () =>
      [...channels]
        .filter(([{ peerNodeId }]) => peerNodeId === '')
        .map(([{ inFlight, waits }, address]) => ({ address, inFlight, waits })),
    /** What calls hold of the memory now, and how many have waited for it. */
    budgets: () => ({
      callBytes: ofClients.workBytes + ofPeers.workBytes,
      bufferBytes: ofClients.bufferBytes + ofPeers.bufferBytes,
      memoryWaits: ofClients.waits + ofPeers.waits,
    }),
    /** Ends the channels of SDKs, once their calls are answered. They may connect again. */
    drainClients() {
      for (const channel of channels.keys()) if (channel.peerNodeId === '') channel.drain();
    },
    /** Sets the answer of the standard health check. All services start as not serving. */
    setServing,
    /** Stops taking calls, waits up to `graceMs` for those in flight, and closes all connections. */
    async close(graceMs: number) {
      for (const service of HEALTH_SERVICES) setServing(service, false);
      refusals.stop();
      tcp.stop();
      listener?.stop();
      for (const channel of channels.keys()) channel.drain();
      await shutDown(server, timers, graceMs);
      forwarder.close();
      listener?.destroy();
    },
  };
}

/** tryShutdown alone would wait for ever for an open stream, such as a watch of the health. */
function shutDown(server: Server, timers: Timers, graceMs: number): Promise<void> {
  return new Promise((resolve) => {
    const cancel = timers.after(graceMs, () => {
      server.forceShutdown();
      resolve();
    });
    server.tryShutdown(() => {
      cancel();
      resolve();
    });
  });
}
