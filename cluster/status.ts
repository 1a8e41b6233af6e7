// Implements `npm run cluster -- status`, which prints the state of each local node as a table or
// as JSON.

import { setTimeout as sleep } from 'node:timers/promises';
import { connectedText, reported } from '../cli/admin/node-reports.js';
import { formatBytes, formatCount, formatDuration, formatMs } from '../cli/output/format.js';
import { figure, printRows, renderTable, writeData, type Column } from '../cli/output/output.js';
import { viewNodes, type NodeView } from './node-view.js';
import { existingState, type Workplace } from './state/workplace.js';

const REDRAW_EVERY_MS = 1_000;
const CLEAR_SCREEN = '\u001B[H\u001B[2J\u001B[3J';

const COLUMNS: readonly Column<NodeView>[] = [
  { title: 'NODE', cell: ({ place }) => place.id },
  { title: 'STATE', cell: stateOf },
  figure('PID', ({ pid }) => String(pid ?? '-')),
  { title: 'ENDPOINT', cell: ({ place }) => place.endpoint },
  reported('UPTIME', ({ uptimeMs }) => uptimeMs, formatDuration),
  reported('PEERS', ({ peers }) => peers, connectedText),
  reported('OFFSET', ({ offsetMs }) => offsetMs, formatMs),
  reported('KEYS', ({ contents }) => contents?.keys, formatCount),
  reported('WRITES', ({ writes }) => writes, formatCount),
  reported('READS', ({ reads }) => reads, formatCount),
  reported('MEMORY', ({ memoryBytes }) => memoryBytes, formatBytes),
  reported('FAULTS', ({ faults }) => faults.join('; ') || '-'),
];

/** Prints the state of every node. Returns whether all of them are serving. */
export async function showStatus(at: Workplace, format: 'table' | 'json'): Promise<boolean> {
  const views = await viewNodes(existingState(at));
  await printRows(format, COLUMNS, views, viewForMachines);
  return views.every(({ isHealthy, report }) => isHealthy && report?.state === 'serving');
}

/** Prints the state of every node each second, until the process is ended. */
export async function watchStatus(at: Workplace): Promise<never> {
  for (;;) {
    const table = renderTable(COLUMNS, await viewNodes(existingState(at)));
    await writeData(process.stdout.isTTY ? `${CLEAR_SCREEN}${table}` : `${table}\n`);
    await sleep(REDRAW_EVERY_MS);
  }
}

function stateOf({ process, report }: NodeView): string {
  if (process !== 'running') return process;
  return report?.state ?? 'no answer';
}

function viewForMachines(view: NodeView): unknown {
  const { place, process, pid, isHealthy, report } = view;
  return {
    node: place.id,
    endpoint: place.endpoint,
    zone: place.zone,
    process,
    pid: pid ?? null,
    healthy: isHealthy,
    state: report?.state ?? null,
    reason: report?.reason ?? '',
    uptimeMs: report?.uptimeMs ?? null,
    peers: report?.peers ?? [],
    offsetMs: report?.offsetMs ?? null,
    commitCounter: report?.commitCounter ?? null,
    writes: report?.writes ?? null,
    reads: report?.reads ?? null,
    memoryBytes: report?.memoryBytes ?? null,
    faults: report?.faults ?? [],
  };
}
