import { formatMissingFolderAdvice } from '../core/rebuild-advice.js';
import type { Log } from '../io/ports/log.js';
import { systemTimers, type CancelTimer } from '../io/ports/timers.js';
import { HEALTH_SERVICES, IDENTITY_HEALTH, WRITES_HEALTH } from '../wire/messages/services.js';
import type { GrpcServer } from '../wire/server/grpc-server.js';
import type { NodeSecurity } from '../wire/tls/node-security.js';
import type { Node } from './create-node.js';
import type { FolderGuard } from './folder-guard.js';
import { lacksRoles, findMembershipProblem } from './status.js';

const POLL_MS = 500;

interface HealthSources {
  readonly node: Node;
  readonly folder: Pick<FolderGuard, 'problem'>;
  readonly security: NodeSecurity | undefined;
}

/**
 * Periodically updates the gRPC health service with whether the node is serving, and whether it
 * accepts writes. Returns a function that stops the updates and reports the node as not serving.
 *
 * A node that is being rebuilt must not appear healthy. Otherwise a rolling restart would continue
 * with the next node, and with two of three replicas unavailable no request could reach a quorum.
 */
export function reportHealth(
  server: GrpcServer,
  { node, folder, security }: HealthSources,
  log: Log,
): CancelTimer {
  let hadFolderProblem = false;
  const updateHealth = (): void => {
    // `problem` is set if the data folder was deleted or replaced while the node ran.
    const { problem } = folder;
    if (problem !== undefined && !hadFolderProblem)
      log.error(
        { event: 'disk.gone' },
        `${problem}; it stores no writes. ${formatMissingFolderAdvice(node.replica.nodeId)}`,
      );
    hadFolderProblem = problem !== undefined;
    // The node serves once its replica is available, it is a full member, it has loaded the access
    // roles, and no upgrade step blocks it.
    const isServing =
      // For the local replica, `connected` means that it is in the state `serving`.
      node.replica.connected &&
      findMembershipProblem(node) === undefined &&
      !lacksRoles(node) &&
      node.finalizer.whyNotReady() === undefined;
    const acceptsWrites =
      isServing &&
      !node.clockWatch.quarantined() &&
      !node.replica.isFull &&
      (problem ?? node.replica.problem) === undefined;
    for (const service of HEALTH_SERVICES) {
      server.setServing(service, service === WRITES_HEALTH ? acceptsWrites : isServing);
    }
    // A separate health service reports on the node's TLS certificate.
    server.setServing(IDENTITY_HEALTH, security?.healthy ?? true);
  };
  updateHealth();
  const stopPolling = systemTimers.every(POLL_MS, updateHealth);
  return () => {
    stopPolling();
    for (const service of HEALTH_SERVICES) server.setServing(service, false);
  };
}
