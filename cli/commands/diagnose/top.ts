// `kvctl top` is a full-screen display that refreshes every second. Single keys switch between four
// views: node load, and the output of `doctor`, `slow` and `events`.

import { setTimeout as sleep } from 'node:timers/promises';
import { formatBytes, formatCount, formatMs } from '../../output/format.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import {
  numberColumn,
  printRows,
  renderTable,
  writeData,
  type Column,
} from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { diagnose, formatDiagnosis } from './doctor.js';
import { formatEventLine, readEvents } from '../../admin/node-events.js';
import { refreshStatus, type ClusterStatus } from '../../admin/cluster-status.js';
import { fetchSlowRequests } from '../../admin/slow-requests.js';
import { renderSlowRequests } from './slow.js';
import { computeVerdict } from '../../admin/verdict.js';
import { KvCommand } from '../../options/kv-command.js';
import { requireKvError } from '../../output/failure.js';
import { computeNodeLoad } from '../../admin/node-load.js';

const REFRESH_INTERVAL_MS = 1_000;
const KEY_HELP = 'n nodes   d doctor   s slow   e events   q quit';
const DEFAULT_TERMINAL_ROWS = 24;
const CTRL_C = '\u0003';
/** Switches to the terminal's alternate screen, hides the cursor and disables line wrapping. */
const ENTER_ALT_SCREEN = '\u001B[?1049h\u001B[?25l\u001B[?7l';
const LEAVE_ALT_SCREEN = '\u001B[?7h\u001B[?25h\u001B[?1049l';
const CLEAR_SCREEN = '\u001B[H\u001B[J';

type NodeLoadRow = ReturnType<typeof computeNodeLoad>;

const COLUMNS: readonly Column<NodeLoadRow>[] = [
  { title: 'NODE', cell: ({ id }) => id },
  { title: 'STATE', cell: ({ state }) => state },
  loadColumn('REQ/S', 'requestsPerSecond', formatCount),
  loadColumn('ERR/S', 'errorsPerSecond', formatCount),
  loadColumn('GET P99', 'getP99Ms', formatMs),
  loadColumn('PUT P99', 'putP99Ms', formatMs),
  loadColumn('SYNC P99', 'syncP99Ms', formatMs),
  loadColumn('BUSY', 'busyShare', (share) => `${Math.round(share * 100)} %`),
  loadColumn('HINTS', 'hints', formatCount),
  loadColumn('MEMORY', 'memoryBytes', formatBytes),
  loadColumn('BUDGET', 'memoryBudgetBytes', formatBytes),
];

/** Renders one screen. `lines` is the available height. */
type View = (settings: Settings, status: ClusterStatus, lines: number) => string | Promise<string>;

/** The views, by the key that selects them. */
const VIEWS: Readonly<Record<string, View>> = {
  n: (_, status) => renderNodes(status),
  d: async (settings) => formatDiagnosis(await diagnose(settings)),
  s: async (settings, status, limit) =>
    renderSlowRequests((await fetchSlowRequests(settings, status, { limit })).rows),
  e: async (settings, status, lines) =>
    (await readEvents(settings, status)).slice(-lines).map(formatEventLine).join(''),
};

export function topCommand(): KvCommand {
  return new KvCommand('top', 'show live load and latency for every node, updated once per second')
    .details(
      `\nKeys: ${KEY_HELP}\nWithout a terminal, or with --output, prints a one-second sample and exits.`,
    )
    .run(async (settings) => {
      const { output = 'table' } = settings;
      const initialStatus = await fetchClusterStatus(settings);
      if (!settings.output && process.stdout.isTTY && process.stdin.isTTY)
        return runInteractive(settings, initialStatus);
      await sleep(REFRESH_INTERVAL_MS);
      const status = await refreshStatus(settings, initialStatus);
      if (output === 'table') await writeData(renderNodes(status));
      else await printRows(output, COLUMNS, status.nodes.map(computeNodeLoad));
    });
}

/** Redraws the selected view every second and after each key press, until the process exits. */
async function runInteractive(settings: Settings, initialStatus: ClusterStatus): Promise<never> {
  let status = initialStatus;
  let view = VIEWS['n'] as View;
  let wake: (() => void) | undefined;
  process.on('exit', () => process.stdout.write(LEAVE_ALT_SCREEN));
  for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => process.exit());
  process.stdin.setRawMode(true).setEncoding('utf8');
  process.stdin.on('data', (key: string) => {
    if (key.includes('q') || key.includes(CTRL_C)) process.exit();
    view = VIEWS[key.charAt(0)] ?? view;
    wake?.();
  });
  await writeData(ENTER_ALT_SCREEN);
  for (;;) {
    const nextRefresh = new Promise<void>((resolve) => {
      wake = resolve;
      setTimeout(resolve, REFRESH_INTERVAL_MS);
    });
    // Two rows are taken by the key help and the blank line below it.
    const lines = Math.max((process.stdout.rows || DEFAULT_TERMINAL_ROWS) - 2, 1);
    let text: string;
    try {
      status = await refreshStatus(settings, status);
      text = await view(settings, status, lines);
    } catch (error) {
      text = requireKvError(error).message;
    }
    await writeData(`${CLEAR_SCREEN}${KEY_HELP}\n\n${text.split('\n', lines).join('\n')}`);
    await nextRefresh;
  }
}

function renderNodes(status: ClusterStatus): string {
  return `${computeVerdict(status)}\n${renderTable(COLUMNS, status.nodes.map(computeNodeLoad))}`;
}

function loadColumn(
  title: string,
  field: Exclude<keyof NodeLoadRow, 'id' | 'state'>,
  format: (value: number) => string,
): Column<NodeLoadRow> {
  return numberColumn(title, ({ [field]: value }) => (value === undefined ? '-' : format(value)));
}
