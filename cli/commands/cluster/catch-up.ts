import { listZones } from '../../../src/core/cluster/fault-tolerance.js';
import { repairAll } from '../../admin/repair-all.js';
import { unavailableError, usageError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import type { ClusterStatus } from '../../admin/cluster-status.js';
import { printable } from '../../output/byte-text.js';
import { note, printView } from '../../output/output.js';
import { durationOption, waitArgument, type Settings } from '../../options/settings.js';
import { CatchUpState } from './catch-up-state.js';
import {
  findMemberChange,
  unsafeBecause,
  type StopCheck,
} from '../../admin/tolerance/stop-check.js';
import { fetchStatusWithNewestList, pollUntilDecided } from './stop-polling.js';

/** Defines `kvctl cluster catch-up`, which repairs the nodes of a zone after an outage. */
export function catchUpCommand(): KvCommand {
  return new KvCommand('catch-up', 'wait until a region has the writes that it missed')
    .argument('<zone>', 'name of the zone')
    .addOption(
      durationOption('--wait', 'how long to wait for nodes that are down', '10m').argParser(
        waitArgument,
      ),
    )
    .details(
      `
Run it after a regional outage, before you move applications back. It repairs each node of the zone,
as \`kvctl repair --node\` does, and works while applications keep writing. A repair in progress is
finished even after --wait. Requires an admin or node identity.

After it succeeds, LOCAL_QUORUM reads in the zone see every write that was acknowledged before the
command started, at QUORUM or above, or at LOCAL_QUORUM in any zone. That is possible with one node
down in each region, but not while another whole region is down.

Exit codes:
  0  the zone has caught up
  2  the zone is unknown
  5  it has not caught up after --wait; it is safe to run the command again

Example:
  kvctl cluster catch-up east`,
    )
    .run(async (settings, zone: string, { wait }: { wait: number }) => {
      const check = await catchUp(settings, zone, wait);
      const ok = check.answer === 'yes';
      const text = printable(`${zone} has ${ok ? '' : 'not '}caught up: ${check.reason}`);
      const view = { ok, zone, reason: check.reason, lagging: check.unavailable };
      await printView(settings.output, view, ok ? `${text}.\n` : '');
      if (!ok)
        throw unavailableError(
          text,
          'Its local reads may be stale. Start or reconnect any node that is missing, and run the command again.',
        );
      // `unavailable` lists the nodes that may still lack writes. The zone can have caught up
      // without them, if its other nodes form a local quorum.
      for (const { id, reason } of check.unavailable)
        note(printable(`warning: ${id} ${reason}, so LOCAL_ONE reads may still be stale`));
    });
}

/**
 * Repairs the zone's nodes repeatedly until it has caught up or `waitMs` has passed. The polling
 * loop and the result type are those of `kvctl cluster ok-to-stop`. Here, `yes` means caught up.
 */
function catchUp(settings: Settings, zone: string, waitMs: number): Promise<StopCheck> {
  const state = new CatchUpState(zone);
  let status: ClusterStatus | undefined;
  return pollUntilDecided(settings, waitMs, async () => {
    status = await fetchStatusWithNewestList(settings, status);
    const change = findMemberChange(status);
    if (change !== undefined) return unsafeBecause(`a membership change is in progress: ${change}`);
    const zones = listZones(status.nodes);
    if (!zones.includes(zone))
      throw usageError(`there is no zone "${zone}"`, `The cluster has ${zones.join(', ')}.`);
    const rows = await repairAll(state.findRepairable(status), settings);
    // A missing permission cannot be fixed by retrying.
    for (const row of rows) if (row.unreachable && row.error?.code === 'FORBIDDEN') throw row.error;
    state.record(status, rows);
    return state.check(status);
  });
}
