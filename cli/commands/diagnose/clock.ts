// `kvctl clock` shows each node's wall clock and hybrid logical clock (HLC), and which nodes are
// quarantined.

import { formatVersion } from '../../../src/core/records/version.js';
import { formatIsoTime } from '../../output/entry-view.js';
import {
  CLOCK_OFFSET_COLUMN,
  reportColumn,
  fetchClusterStatus,
  type NodeReport,
} from '../../admin/node-reports.js';
import { note, printRows, type Column } from '../../output/output.js';
import { checkNoneFails, requireAllResponded } from '../../admin/node-failures.js';
import { checkClocks } from '../../admin/findings/clock-findings.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * `reportColumn` takes its value from the node's status (`report`), and shows a dash without one.
 * Its third argument formats a number, and aligns the column to the right.
 */
const COLUMNS: readonly Column<NodeReport>[] = [
  { title: 'NODE', cell: ({ id }) => id },
  reportColumn('WALL CLOCK', ({ wallMs }) => formatIsoTime(wallMs)),
  CLOCK_OFFSET_COLUMN,
  reportColumn('HLC AHEAD', ({ hlc, wallMs }) => `${Math.max(0, hlc.wallMs - wallMs)} ms`, String),
  reportColumn('HLC', ({ hlc }) => formatVersion(hlc)),
  reportColumn('REFUSALS', ({ driftRefusals }) => driftRefusals, String),
  { title: 'STATE', cell: ({ report }) => report?.state ?? 'unreachable' },
];

export function clockCommand(): KvCommand {
  return new KvCommand('clock', "show each node's clock and its offset from the others")
    .details(
      `
OFFSET     the node's wall clock minus the median of the responding nodes' clocks. A negative
           offset means that its clock is behind. In a tie, the clock of this machine decides,
           if it agrees with some node.
HLC AHEAD  how far the node's hybrid logical clock is ahead of its wall clock
REFUSALS   requests rejected with CLOCK_DRIFT since the node started

It names each clock that is off, and exits with 5 if one is beyond what the cluster tolerates.`,
    )
    .run(async (settings) => {
      const { cluster, nodes } = await fetchClusterStatus(settings);
      await printRows(settings.output, COLUMNS, nodes, toClockJson);
      for (const { id, report } of nodes) {
        if (report?.state === 'quarantined') note(`${id} is quarantined: ${report.reason}`);
      }
      note(`The cluster tolerates a clock drift of ${cluster.maxDriftMs} ms.`);
      const findings = checkClocks({ cluster, nodes });
      for (const { sentence, advice, fails } of findings) {
        if (!fails) note(`warning: ${sentence} ${advice}`);
      }
      const failure = checkNoneFails(findings);
      if (failure !== undefined) throw failure;
      requireAllResponded(nodes);
    });
}

function toClockJson({ id, report, reason, clockOffsetMs }: NodeReport) {
  if (report === undefined) return { id, reachable: false, reason };
  const { wallMs, offsetMs, hlc, driftRefusals, state } = report;
  return {
    id,
    reachable: true,
    wallMs,
    offsetMs: clockOffsetMs ?? offsetMs,
    hlc: formatVersion(hlc),
    hlcWallMs: hlc.wallMs,
    driftRefusals,
    quarantined: state === 'quarantined',
  };
}
