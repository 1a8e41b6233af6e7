import { KvError } from '../../../src/core/errors.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { requireKvError, usageError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import type { ClusterStatus } from '../../admin/cluster-status.js';
import { withNode } from '../../admin/node-reports.js';
import { listArgument, waitArgument, type Settings } from '../../options/settings.js';
import { checkStop, findMemberChange, type StopCheck } from '../../admin/tolerance/stop-check.js';
import { fetchStatusWithNewestList, pollUntilDecided, reportStopCheck } from './stop-polling.js';

/** Defines `kvctl cluster ok-to-stop`, a read-only check for scripts that restart nodes. */
export function okToStopCommand(): KvCommand {
  return new KvCommand('ok-to-stop', 'check that all keys stay available if these nodes stop now')
    .argument('<nodes...>', 'ids of the nodes that would be down at the same time', listArgument)
    .option(
      '--wait <duration>',
      'wait up to this long until it is safe to stop (default: 0)',
      waitArgument,
    )
    .details(
      `
Checks QUORUM by default. If you stop only part of a zone that has three or more replicas, it also
checks LOCAL_QUORUM there. Use --consistency and --zone to check a different level. Only nodes that
are serving and can reach each other in both directions count as available.

Any identity can run this check. It reserves nothing: use prepare-stop if stops can overlap.

Exit codes:
  0  it is safe to stop the nodes
  2  a node is unknown
  4  it is never safe with this layout (returned without waiting)
  5  it is not safe now, or the cluster did not respond

Example:
  kvctl cluster ok-to-stop n2 --wait 10m && ssh db2 systemctl restart quorate`,
    )
    .run(async (settings, requestedIds: string[], { wait = 0 }: { wait?: number }) => {
      const nodes = [...new Set(requestedIds)];
      await reportStopCheck(settings, nodes, await waitUntilSafe(settings, nodes, wait));
    });
}

/**
 * Repeats the check until it says `yes` or `never`, or `waitMs` has passed. The third result,
 * `not-now`, means that waiting may help.
 */
function waitUntilSafe(
  settings: Settings,
  ids: readonly string[],
  waitMs: number,
): Promise<StopCheck> {
  // Accumulates over all polls, so that a node which is removed while we wait stays a valid id.
  const seenMemberIds = new Set<string>();
  let status: ClusterStatus | undefined;
  return pollUntilDecided(settings, waitMs, async () => {
    status = await fetchStatusWithNewestList(settings, status);
    for (const { id } of status.nodes) seenMemberIds.add(id);
    // Validate the ids, except during a membership change, when the member list lacks the nodes
    // that are joining or leaving.
    if (findMemberChange(status) === undefined)
      for (const id of ids)
        if (!seenMemberIds.has(id)) await requireAtEndpoint(id, settings, status);
    return checkStop(status, ids, settings);
  });
}

/**
 * Throws unless the non-member `id` responds at one of --endpoints. A removed node may stop, but a
 * mistyped id must never be reported as safe.
 */
async function requireAtEndpoint(
  id: string,
  settings: Settings,
  status: ClusterStatus,
): Promise<void> {
  const responses = await Promise.all(
    settings.endpoints.map((endpoint) =>
      withNode(endpoint, settings, (node) => node.describe()).catch(requireKvError),
    ),
  );
  const isFound = responses.some(
    (response) =>
      !(response instanceof KvError) &&
      response.nodeId === id &&
      response.clusterId === status.cluster.clusterId,
  );
  if (isFound) return;
  throw usageError(
    `there is no member "${id}"`,
    `The cluster has ${idsOf(status.nodes).join(', ')}. For a node that was removed, add its address to --endpoints.`,
  );
}
