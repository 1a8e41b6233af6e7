// Implements `npm run cluster -- status`, which prints the state of each local node as a table or
// as JSON.

import { setTimeout as sleep } from 'node:timers/promises';
import {
  CLOCK_OFFSET_COLUMN,
  formatConnectedPeers,
  reportColumn,
} from '../cli/admin/node-reports.js';
import { formatBytes, formatCount, formatDuration } from '../cli/output/format.js';
import {
  numberColumn,
  printRows,
  renderTable,
  writeData,
  type Column,
} from '../cli/output/output.js';
import { inspectNodes, type NodeView } from './node-view.js';
import { requireState, type ClusterContext } from './state/context.js';

const REDRAW_EVERY_MS = 1_000;
const CLEAR_SCREEN = '\u001B[H\u001B[2J\u001B[3J';

/** A `reportColumn` shows a field of the node's own status report, with the given formatter. */
const COLUMNS: readonly Column<NodeView>[] = [
  { title: 'NODE', cell: ({ spec }) => spec.id },
  { title: 'STATE', cell: stateOf },
  numberColumn('PID', ({ pid }) => String(pid ?? '-')),
  { title: 'ENDPOINT', cell: ({ spec }) => spec.endpoint },
  reportColumn('UPTIME', ({ uptimeMs }) => uptimeMs, formatDuration),
  reportColumn('PEERS', ({ peers }) => peers, formatConnectedPeers),
  CLOCK_OFFSET_COLUMN,
  reportColumn('KEYS', ({ contents }) => contents?.keys, formatCount),
  reportColumn('WRITES', ({ writes }) => writes, formatCount),
  reportColumn('READS', ({ reads }) => reads, formatCount),
  reportColumn('MEMORY', ({ memoryBytes }) => memoryBytes, formatBytes),
  reportColumn('FAULTS', ({ faults }) => faults.join('; ') || '-'),
];

/** Prints the state of every node. Returns whether all of them are serving. */
export async function showStatus(
  context: ClusterContext,
  format: 'table' | 'json',
): Promise<boolean> {
  const views = await inspectNodes(requireState(context));
  await printRows(format, COLUMNS, views, toJson);
  return views.every(({ isHealthy, report }) => isHealthy && report?.state === 'serving');
}

/** Prints the state of every node each second, until the process is ended. */
export async function watchStatus(context: ClusterContext): Promise<never> {
  for (;;) {
    const table = renderTable(COLUMNS, await inspectNodes(requireState(context)));
    await writeData(process.stdout.isTTY ? `${CLEAR_SCREEN}${table}` : `${table}\n`);
    await sleep(REDRAW_EVERY_MS);
  }
}

function stateOf({ process, report }: NodeView): string {
  if (process !== 'running') return process;
  return report?.state ?? 'no response';
}

function toJson(view: NodeView): unknown {
  const { spec, process, pid, isHealthy, report, clockOffsetMs } = view;
  return {
    node: spec.id,
    endpoint: spec.endpoint,
    zone: spec.zone,
    process,
    pid: pid ?? null,
    healthy: isHealthy,
    state: report?.state ?? null,
    reason: report?.reason ?? '',
    uptimeMs: report?.uptimeMs ?? null,
    peers: report?.peers ?? [],
    offsetMs: report?.offsetMs ?? null,
    clockOffsetMs: clockOffsetMs ?? null,
    commitCounter: report?.commitCounter ?? null,
    writes: report?.writes ?? null,
    reads: report?.reads ?? null,
    memoryBytes: report?.memoryBytes ?? null,
    faults: report?.faults ?? [],
  };
}
