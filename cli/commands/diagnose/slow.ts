// `kvctl slow` lists the slowest or the failed requests that the nodes have logged. THROUGH is the
// node that coordinated a request, and WAITED FOR names the replicas that delayed it.

import { InvalidArgumentError } from 'commander';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatMs } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import {
  numberColumn,
  note,
  printRows,
  renderTable,
  writeData,
  type Column,
} from '../../output/output.js';
import { formatEventLine } from '../../admin/node-events.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  type SlowOptions,
  type SlowRequestRow,
  fetchSlowRequests,
  formatSlowRequestDetails,
} from '../../admin/slow-requests.js';

const COLUMNS: readonly Column<SlowRequestRow>[] = [
  // `slice` removes the date, `YYYY-MM-DDT`.
  { title: 'TIME', cell: ({ atMs }) => formatIsoTime(atMs).slice(11) },
  numberColumn('TOOK', ({ tookMs }) => formatMs(tookMs)),
  { title: 'OPERATION', cell: ({ operation }) => operation },
  { title: 'LEVEL', cell: ({ level }) => level },
  { title: 'KEY', cell: ({ key }) => bytesToDisplay(key) },
  { title: 'THROUGH', cell: ({ through }) => through },
  { title: 'WAITED FOR', cell: ({ waitedFor }) => waitedFor.join(',') || '-' },
  { title: 'DETAILS', cell: formatSlowRequestDetails },
];

export function slowCommand(): KvCommand {
  return new KvCommand(
    'slow',
    'list the slowest requests of the last 15 minutes, and what they waited for',
  )
    .option('--failed', 'list recent failed requests instead')
    .option('--node <id>', 'list only requests that this node coordinated or delayed')
    .option('--limit <count>', 'maximum number of requests to list', parseLimit, 20)
    .run(async (settings, options: SlowOptions) => {
      const { output = 'table' } = settings;
      const { rows, notes } = await fetchSlowRequests(
        settings,
        await fetchClusterStatus(settings),
        options,
      );
      if (output === 'table') await writeData(renderSlowRequests(rows));
      else await printRows(output, COLUMNS, rows, (row) => ({ ...row, key: bytesToJson(row.key) }));
      for (const line of notes) note(line);
    });
}

function parseLimit(text: string): number {
  if (/^[1-9]\d{0,3}$/.test(text)) return Number(text);
  throw new InvalidArgumentError('It must be a whole number from 1 to 9999.');
}

/**
 * Renders the table, with each related log event printed once, below the first request that it
 * concerns.
 */
export function renderSlowRequests(rows: readonly SlowRequestRow[]): string {
  const shown = new Set<string>();
  let text = '';
  for (const [lineIndex, line] of renderTable(COLUMNS, rows).trimEnd().split('\n').entries()) {
    text += `${line}\n`;
    // Line 0 is the table's header.
    for (const event of rows[lineIndex - 1]?.events.map(formatEventLine) ?? []) {
      if (!shown.has(event)) text += `  ${event}`;
      shown.add(event);
    }
  }
  return text;
}
