import type { Coordinator } from '../coordinator/request.js';
import { ByteBudget } from '../core/byte-budget.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import { NO_SIZES } from '../core/record-sizes.js';
import type { CallBudgets } from '../wire/channel/call-budgets.js';
import type { Limits } from '../core/limits.js';
import type { Welcome } from '../io/messages/link.js';
import type { Peer } from '../io/messages/peer.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { AccessControl, Guard } from '../wire/access/guard.js';
import { GuardedBackend } from '../wire/access/guarded-backend.js';
import type { FrameSender } from '../wire/channel/channel-server.js';
import {
  createAdminService,
  createClusterService,
  type ClusterServiceOptions,
  type NodeRepairs,
  observationCalls,
} from '../wire/server/cluster-service.js';
import type { ForwarderOptions } from '../wire/server/forwarder.js';
import { startGrpcServer, type GrpcServer, type Services } from '../wire/server/grpc-server.js';
import { KvChannelHost } from '../wire/server/kv-channel.js';
import { createKvService } from '../wire/server/kv-service.js';
import { NO_FAULTS, type InjectedFaults } from '../wire/links/link-faults.js';
import { PeerChannelHost } from '../wire/server/peer-channel.js';
import type { NodeStatusReport, StatusAsked } from '../wire/messages/reports.js';
import type { NodeSecurity } from '../wire/tls/node-security.js';
import { ObservedBackend } from '../observe/observed-backend.js';
import type { Observer } from '../observe/observer.js';
import { memberCalls, type MemberChanges } from '../wire/server/member-calls.js';

export interface ServerOptions
  extends Omit<SystemPorts, 'random'>, Pick<ForwarderOptions, 'links'> {
  /** `host:port`; port 0 takes a free one. */
  readonly listen: string;
  /** Without it, the node accepts every connection, and none has TLS. */
  readonly security?: NodeSecurity | undefined;
  /** The roles of those who connect with TLS. */
  readonly access?: AccessControl | undefined;
  readonly coordinator: Coordinator;
  /** Absent: calls are passed on as they came, and nothing is recorded. */
  readonly observer?: Observer;
  /** Without it, the members cannot change. */
  readonly members?: MemberChanges;
  /** Whether the member list names the node. */
  readonly isListed?: (nodeId: string) => boolean;
  /** This node's own replica. */
  readonly replica: Peer & FrameSender;
  /** What the node tells whoever connects: itself and its cluster, as of now. */
  readonly welcome: () => Welcome;
  /** The version of the package. */
  readonly release: string;
  readonly status: (asked: StatusAsked) => NodeStatusReport | Promise<NodeStatusReport>;
  readonly repairs: NodeRepairs;
  /** The features that other nodes must know by now. */
  readonly needs: () => readonly string[];
  readonly finalize: ClusterServiceOptions['finalize'];
  /** If given, the Admin service can inject faults. Otherwise it refuses. */
  readonly faults?: InjectedFaults;
  readonly limits: Limits;
  /** Default: those of a small node whose records are all small. */
  readonly budgets?: Omit<CallBudgets, 'requests'>;
  readonly wideChannels?: number | undefined;
}

/**
 * Connects a node to gRPC: clients to the coordinator, other nodes to the replica. The health
 * service reports NOT_SERVING until `setServing` is called. Throws UNAVAILABLE if the address
 * can't be used.
 */
export async function startServer(options: ServerOptions): Promise<GrpcServer> {
  const { coordinator, replica, welcome, observer, clock, timers, log } = options;
  const faults = options.faults ?? NO_FAULTS;
  const { nodeId } = welcome();
  const { answers = new ByteBudget(SMALL_MEMORY.callBytes, timers), sizes = NO_SIZES } =
    options.budgets ?? {};
  const another = () => new ByteBudget(answers.limit, timers);
  const budgets: CallBudgets = { requests: another(), answers, sizes };
  const peerBudgets: CallBudgets = { requests: another(), answers: another(), sizes };
  const servicesFor = (guard: Guard): Services => {
    const guarded = new GuardedBackend(coordinator, guard, welcome);
    const backend = observer === undefined ? guarded : new ObservedBackend(guarded, observer);
    const shared = { ...options, nodeId, guard, backend, faults, budgets };
    return {
      kv: createKvService(shared),
      kvChannel: new KvChannelHost(shared),
      peerChannel: new PeerChannelHost({
        ...shared,
        replica: observer?.served(replica) ?? replica,
        sender: replica,
      }),
      cluster: {
        ...(options.members && memberCalls({ nodeId, clock }, timers, options.members)),
        ...(observer && observationCalls({ nodeId, clock }, observer)),
        ...createClusterService({
          ...shared,
          copies: (key, deadlineMs) => coordinator.explain(key, deadlineMs),
        }),
      },
      admin: createAdminService({
        ...shared,
        faults: options.faults,
        members: () => welcome().members,
      }),
    };
  };
  const server = await startGrpcServer({
    ...options,
    nodeId,
    access: options.access,
    servicesFor,
    budgets,
    peerBudgets,
  });
  log.info({ event: 'node.listening', address: server.address }, 'listening');
  return server;
}
