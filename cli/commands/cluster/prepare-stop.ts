// `kvctl cluster prepare-stop` waits until a node can stop safely, and keeps concurrent callers
// from stopping too many nodes at once. Callers coordinate through an *intent* (`waiting` or
// `stopping`), which each announces in its node's status, and which expires on its own.
//
// 1. `findNode` locates the node.
// 2. `waitForTurn` checks repeatedly whether the node can stop, counting other `stopping` nodes as
//    down.
// 3. Once that is safe, it announces `stopping` and checks a second time. If n1 and n2 announce at
//    the same time, at least one of them sees the other in its second check.
// 4. `announceToPeers` tells the other members that the node got its turn.

import type { KvError } from '../../../src/core/errors.js';
import { STOP_INTENT_TTL_MS } from '../../../src/node/stop-announcement.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { MAX_STOP_REASON_LENGTH } from '../../../src/wire/messages/reports.js';
import { requireKvError, unavailableError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { listResponding, type ClusterStatus } from '../../admin/cluster-status.js';
import { fetchClusterStatus, fetchNodeStatus, withNode } from '../../admin/node-reports.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import {
  durationOption,
  parseEndpointsOption,
  waitArgument,
  type Settings,
} from '../../options/settings.js';
import { safeBecause, unsafeBecause, type StopCheck } from '../../admin/tolerance/stop-check.js';
import { fetchStatusWithNewestList, pollUntilDecided, reportStopCheck } from './stop-polling.js';
import { decideTurn, isOutOfService } from '../../admin/tolerance/stop-turn.js';

const IF_DOWN_ADVICE =
  'If `kvctl cluster status` shows that it is down, you can stop or restart it now.';

export function prepareStopCommand(): KvCommand {
  return new KvCommand('prepare-stop', 'wait until a node can stop safely, and reserve its turn')
    .argument('<node>', 'id or HOST:PORT of the node')
    .addOption(durationOption('--wait', 'how long to wait', '10m').argParser(waitArgument))
    .details(
      `
Runs the check of ok-to-stop, but concurrent callers take turns. It does not stop the node: do that
within ${STOP_INTENT_TTL_MS / 1_000} seconds, before the reservation expires. Requires an admin or node identity.

It does not wait if the node is out of service, for example during its own rebuild. If it runs for
every member, the cluster is being shut down, and all of them may stop at once. While a member is
down for another reason, the others keep waiting, and only the last running node may stop.

Exit codes:
  0  stop the node now
  2  the node is unknown
  4  it is never safe with this layout (returned without waiting)
  5  it is still not safe after --wait, or the node is not running

Examples:
  kvctl cluster prepare-stop n2 && ssh db2 systemctl restart quorate
  kvctl cluster prepare-stop 127.0.0.1:7101 --wait 570s   # in a preStop hook`,
    )
    .run(async (baseSettings, name: string, { wait }: { wait: number }) => {
      const settings = name.includes(':')
        ? { ...baseSettings, endpoints: parseEndpointsOption(name) }
        : baseSettings;
      const deadlineMs = performance.now() + wait;
      const { endpoint, through, status } = await findNode(name, settings, wait);
      const { nodeId } = status;
      using stop = listenForInterrupt('once', () =>
        interruptedError(`interrupted; ${nodeId} keeps running`),
      );
      // If the node was reached through another address, `HOST:PORT/ID` forwards the calls to it.
      const check = await withNode(through ? `${through}/${nodeId}` : endpoint, settings, (node) =>
        waitForTurn(node, settings, deadlineMs - performance.now(), stop.signal),
      );
      await reportStopCheck(settings, [nodeId], check);
    });
}

type FoundNode = Awaited<ReturnType<typeof fetchNodeStatus>>;

/**
 * Fetches the node's status. It retries, because a preStop hook that gave up on a busy node would
 * let it stop unchecked.
 */
async function findNode(name: string, settings: Settings, waitMs: number): Promise<FoundNode> {
  let found: FoundNode | undefined;
  // The polling loop is used only for its retries: any response ends it.
  const { reason } = await pollUntilDecided(settings, waitMs, async () => {
    found = await fetchNodeStatus(name, settings).catch(failIfNotRunning);
    return safeBecause('it responds');
  });
  if (found !== undefined) return found;
  throw unavailableError(`the node did not respond: ${reason}`, IF_DOWN_ADVICE);
}

/**
 * Waits until the node may stop. The result is `yes`, `not-now` (the wait has timed out) or
 * `never`. The node's announcement stays in place only with `yes`.
 */
export async function waitForTurn(
  node: UnaryClient,
  settings: Settings,
  waitMs: number,
  signal?: AbortSignal,
): Promise<StopCheck> {
  let clusterStatus: ClusterStatus | undefined;
  let nodeId = '';
  // `isConfirming` marks the second check, which runs right after `stopping` was announced.
  const checkOnce = async ({ isConfirming = false } = {}): Promise<StopCheck> => {
    signal?.throwIfAborted();
    const nodeStatus = await node.status({ brief: true }).catch(failIfNotRunning);
    nodeId = nodeStatus.nodeId;
    if (isOutOfService(nodeStatus)) {
      // Announce anyway, because the node may begin to serve before it stops. Errors are ignored,
      // because a starting node refuses the call until it has loaded the access roles.
      await node.announceStop('stopping').catch(requireKvError);
      return safeBecause(`it is ${nodeStatus.state}, so the cluster does not rely on it`);
    }
    clusterStatus = await fetchStatusWithNewestList(settings, clusterStatus);
    // `check` says whether stopping is safe now, and `intent` is what to announce next.
    const { check, intent } = decideTurn(clusterStatus, nodeStatus.nodeId, settings);
    const waitReason = check.answer === 'yes' ? '' : check.reason.slice(0, MAX_STOP_REASON_LENGTH);
    const previousIntent = await node.announceStop(intent, waitReason);
    // A yes counts only if other callers could see `stopping` throughout the check. So `stopping`
    // must be in the status from before the check. It must also be the intent that `announceStop`
    // has just replaced, or it has expired in between.
    const wasAnnounced =
      nodeStatus.conditions.stopIntent === 'stopping' && previousIntent === 'stopping';
    if (check.answer !== 'yes' || wasAnnounced) return check;
    return isConfirming
      ? unsafeBecause('its reservation was lost')
      : checkOnce({ isConfirming: true });
  };

  let result: StopCheck | undefined;
  try {
    result = await pollUntilDecided(settings, waitMs, checkOnce);
    if (result.answer === 'yes')
      await announceToPeers(nodeId, settings, clusterStatus).catch(requireKvError);
    return result;
  } finally {
    // If this call fails, the announcement expires instead.
    if (result?.answer !== 'yes') await node.announceStop('none').catch(requireKvError);
  }
}

/**
 * Tells the running members that the node was given its turn, so that they can tell a shutdown from
 * an outage once it is gone. If this fails, a shutdown only has to wait longer.
 */
async function announceToPeers(
  id: string,
  settings: Settings,
  status?: ClusterStatus,
): Promise<void> {
  const peers = listResponding(status ?? (await fetchClusterStatus(settings))).filter(
    (peer) => peer.id !== id,
  );
  await Promise.all(
    peers.map(({ endpoint }) =>
      withNode(endpoint, settings, (peer) => peer.announcePeerStop(id)).catch(requireKvError),
    ),
  );
}

/**
 * Turns a refused connection into a non-retryable failure. It does not count as safe to stop,
 * because the address may be wrong.
 */
function failIfNotRunning(error: KvError): never {
  if (error.socketError !== 'ECONNREFUSED') throw error;
  throw unavailableError(`the node is not running: ${error.message}`, IF_DOWN_ADVICE);
}
