// `kvctl top` is a full-screen display that refreshes every second. Single keys switch between four
// views: node load, and the output of `doctor`, `slow` and `events`.

import { setTimeout as sleep } from 'node:timers/promises';
import { formatBytes, formatCount, formatMs } from '../../output/format.js';
import { reportNodes } from '../../admin/node-reports.js';
import { figure, printRows, renderTable, writeData, type Column } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { diagnose, diagnosisText } from './doctor.js';
import { eventLine, readEvents } from '../../admin/node-events.js';
import { lookAgain, type Look } from '../../admin/look.js';
import { readSlow } from '../../admin/slow-requests.js';
import { slowText } from './slow.js';
import { verdictOf } from '../../admin/verdict.js';
import { KvCommand } from '../../options/kv-command.js';
import { asKvError } from '../../output/failure.js';
import { rowOf } from '../../admin/node-load.js';

const EVERY_MS = 1_000;
const KEYS = 'n nodes   d doctor   s slow   e events   q quit';
const CTRL_C = '\u0003';
/** Switches to the terminal's alternate screen, hides the cursor and disables line wrapping. */
const ENTER = '\u001B[?1049h\u001B[?25l\u001B[?7l';
const LEAVE = '\u001B[?7h\u001B[?25h\u001B[?1049l';
const CLEAR = '\u001B[H\u001B[J';

type Row = ReturnType<typeof rowOf>;

const COLUMNS: readonly Column<Row>[] = [
  { title: 'NODE', cell: ({ id }) => id },
  { title: 'STATE', cell: ({ state }) => state },
  load('REQ/S', 'requestsPerSecond', formatCount),
  load('ERR/S', 'errorsPerSecond', formatCount),
  load('GET P99', 'getP99Ms', formatMs),
  load('PUT P99', 'putP99Ms', formatMs),
  load('SYNC P99', 'syncP99Ms', formatMs),
  load('BUSY', 'busyShare', (share) => `${Math.round(share * 100)} %`),
  load('HINTS', 'hints', formatCount),
  load('MEMORY', 'memoryBytes', formatBytes),
];

/** Renders one screen. `lines` is the available height. */
type View = (settings: Settings, look: Look, lines: number) => string | Promise<string>;

/** The views, by the key that selects them. */
const VIEWS: Readonly<Record<string, View>> = {
  n: (_, look) => nodesText(look),
  d: async (settings) => diagnosisText(await diagnose(settings)),
  s: async (settings, look, limit) => slowText((await readSlow(settings, look, { limit })).rows),
  e: async (settings, look, lines) =>
    (await readEvents(settings, look)).slice(-lines).map(eventLine).join(''),
};

export function topCommand(): KvCommand {
  return new KvCommand('top', 'show live load and latency for every node, updated once per second')
    .details(
      `\nKeys: ${KEYS}\nWithout a terminal, or with --output, prints a one-second sample and exits.`,
    )
    .run(async (settings) => {
      const { output = 'table' } = settings;
      const first = await reportNodes(settings);
      if (!settings.output && process.stdout.isTTY && process.stdin.isTTY)
        return live(settings, first);
      await sleep(EVERY_MS);
      const look = await lookAgain(settings, first);
      if (output === 'table') await writeData(nodesText(look));
      else await printRows(output, COLUMNS, look.nodes.map(rowOf));
    });
}

/** Redraws the selected view every second and after each key press, until the process exits. */
async function live(settings: Settings, first: Look): Promise<never> {
  let look = first;
  let view = VIEWS['n'] as View;
  let wake: (() => void) | undefined;
  process.on('exit', () => process.stdout.write(LEAVE));
  for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => process.exit());
  process.stdin.setRawMode(true).setEncoding('utf8');
  process.stdin.on('data', (key: string) => {
    if (key.includes('q') || key.includes(CTRL_C)) process.exit();
    view = VIEWS[key.charAt(0)] ?? view;
    wake?.();
  });
  await writeData(ENTER);
  for (;;) {
    const due = new Promise<void>((resolve) => {
      wake = resolve;
      setTimeout(resolve, EVERY_MS);
    });
    const lines = Math.max((process.stdout.rows || 24) - 2, 1);
    let text: string;
    try {
      look = await lookAgain(settings, look);
      text = await view(settings, look, lines);
    } catch (error) {
      text = asKvError(error).message;
    }
    await writeData(`${CLEAR}${KEYS}\n\n${text.split('\n', lines).join('\n')}`);
    await due;
  }
}

function nodesText(look: Look): string {
  return `${verdictOf(look)}\n${renderTable(COLUMNS, look.nodes.map(rowOf))}`;
}

function load(
  title: string,
  field: Exclude<keyof Row, 'id' | 'state'>,
  format: (value: number) => string,
): Column<Row> {
  return figure(title, ({ [field]: value }) => (value === undefined ? '-' : format(value)));
}
