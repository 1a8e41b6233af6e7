import type { Coordinator } from '../coordinator/request.js';
import type { KvError } from '../core/errors.js';
import type { RecordSizes } from '../core/record-sizes.js';
import type { Peer } from '../io/messages/peer.js';
import type { AccessControl, AccessGuard } from '../wire/access/access-guard.js';
import { GuardedBackend } from '../wire/access/guarded-backend.js';
import type { SenderState } from '../wire/channel/channel-host.js';
import {
  createAdminService,
  createClusterService,
  type ClusterServiceOptions,
} from '../wire/server/cluster-service.js';
import {
  startGrpcServer,
  type GrpcServer,
  type GrpcServerOptions,
  type Services,
} from '../wire/server/grpc-server.js';
import { KvChannelHost } from '../wire/server/kv-channel.js';
import { createKvService } from '../wire/server/kv-service.js';
import { NO_FAULTS } from '../wire/links/link-faults.js';
import { PeerChannelHost, type PeerChannelOptions } from '../wire/server/peer-channel.js';
import type { Observer } from '../observe/observer.js';

export interface ServerOptions
  extends
    Omit<ClusterServiceOptions, 'nodeId' | 'guard' | 'copies'>,
    Pick<GrpcServerOptions, 'listen' | 'security' | 'links' | 'mayForwardTo' | 'memory' | 'log'>,
    Pick<PeerChannelOptions, 'needs' | 'isListed'> {
  /** Role-based access control for callers that connect with TLS. */
  readonly access?: AccessControl | undefined;
  readonly coordinator: Coordinator;
  /** Returns the error for every request while the node waits for `kvctl cluster init`. */
  readonly checkInitialized?: () => KvError | undefined;
  /** Records metrics and traces of calls. */
  readonly observer: Observer;
  /**
   * This node's own replica. It serves the peers' calls, and supplies the state of this node
   * (`SenderState`) that is sent along with the responses.
   */
  readonly replica: Peer & SenderState;
  /** Looks up the sizes of stored records. */
  readonly sizes: RecordSizes;
}

/**
 * Starts a node's gRPC server, which routes client calls to the coordinator and peer calls to the
 * local replica. The health service reports NOT_SERVING until `setServing` is called. Throws
 * UNAVAILABLE if the address cannot be used.
 */
export async function startServer(options: ServerOptions): Promise<GrpcServer> {
  const { coordinator, replica, welcome, observer, access, log } = options;
  const faults = options.faults ?? NO_FAULTS;
  // Lets operators inspect each replica's copy of a key.
  const copies = (key: Uint8Array, deadlineMs: number) => coordinator.explain(key, deadlineMs);
  const { nodeId } = welcome();
  // Builds the services for one guard, which decides what a caller is authorized to do.
  // `kv` serves single calls from clients, the two channels multiplex calls from the SDK and from
  // peers over a stream, and `cluster` and `admin` serve operators.
  const createServices = (guard: AccessGuard): Services => {
    const guarded = new GuardedBackend(coordinator, guard, welcome, options.checkInitialized);
    const backend = observer.wrapBackend(guarded);
    const shared = { ...options, nodeId, guard, backend, faults };
    const operatorOptions = { ...options, nodeId, guard, copies };
    return {
      kv: createKvService(shared),
      kvChannel: new KvChannelHost(shared),
      peerChannel: new PeerChannelHost({
        ...shared,
        replica: observer.wrapLocalReplica(replica),
        sender: replica,
      }),
      cluster: createClusterService(operatorOptions),
      admin: createAdminService(operatorOptions),
    };
  };
  const server = await startGrpcServer({ ...options, nodeId, access, createServices });
  log.info({ event: 'node.listening', address: server.address }, 'listening');
  return server;
}
