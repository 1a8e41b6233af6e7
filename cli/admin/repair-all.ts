// Runs anti-entropy on demand, for `kvctl repair` and `kvctl cluster catch-up`: each given node
// compares its data with its peers, and copies the differences.

import type { KvError } from '../../src/core/errors.js';
import type { PeerRepairReport } from '../../src/wire/messages/reports.js';
import { requireKvError } from '../output/failure.js';
import { withNode, type NodeReport } from './node-reports.js';
import { Progress } from '../output/progress.js';
import type { Settings } from '../options/settings.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';

/** The result of comparing one node with one peer, or `unreachable` if the node did not respond. */
export type RepairRow =
  | (PeerRepairReport & { readonly node: string; readonly unreachable: false })
  | {
      readonly node: string;
      readonly unreachable: true;
      readonly reason: string;
      readonly error?: KvError;
    };

/**
 * Repairs the nodes one at a time, because a node refuses a comparison while another is in
 * progress.
 */
export async function repairAll(
  nodes: readonly NodeReport[],
  settings: Settings,
): Promise<RepairRow[]> {
  using progress = new Progress({ verb: 'copied', items: 'records' });
  const rows: RepairRow[] = [];
  // Records copied by finished comparisons. `onProgress` counts only the current one.
  let copiedBefore = 0;
  for (const { id: node, endpoint, reason } of nodes) {
    const recordFailure = (error: KvError) =>
      void rows.push({ node, unreachable: true, reason: error.message, error });
    const repair = (client: UnaryClient) =>
      client.repair({
        onProgress: ({ copied }) => progress.update(copiedBefore + copied),
        onPeer(result) {
          // Records that were copied from the peer, and to the peer.
          copiedBefore += result.pulled + result.pushed;
          rows.push({ node, unreachable: false, ...result });
        },
      });
    // A `reason` means that the node did not even return its status.
    if (reason !== undefined) rows.push({ node, unreachable: true, reason });
    else
      await withNode(endpoint, settings, repair).catch((error) =>
        recordFailure(requireKvError(error)),
      );
  }
  return rows;
}
