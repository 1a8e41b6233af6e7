import type { KvCommand } from '../kv-command.js';
import { KvError } from '../../src/core/errors.js';
import { formatVersion } from '../../src/core/records/version.js';
import type { Change } from '../../src/index.js';
import { withKv } from '../connection.js';
import { EXIT, usageError } from '../failure.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { entryView, isoTime } from '../output/entry-view.js';
import { OutputFile } from '../output/output-file.js';
import { dataFlushed, isJson, note, writeData, type OutputFormat } from '../output/output.js';
import { ChangeCommand } from '../process/change-command.js';
import { graceOption, keyArgument, keyHexOption } from '../settings.js';
import { rangeCommand, rangeOf, rawLine, valueStart, type ScanFlags } from './scan.js';
import { interruption } from '../process/interruption.js';
import { readIfThere } from '../system.js';

interface WatchOptions extends ScanFlags {
  readonly key?: string;
  readonly all?: true;
  readonly resume?: string;
  readonly exec?: string;
  readonly grace: number;
}

type Seen = Change<Uint8Array | undefined>;

/** A healthy watch hears from the cluster every few seconds. */
const SILENT_MS = 15_000;

export function watchCommand(): KvCommand {
  return rangeCommand('watch', 'print changes of keys as they happen')
    .option('--key <key>', 'only this key')
    .option('--all', 'first print the keys that are there')
    .option('--resume <file>', 'keep the position in this file, and continue from it')
    .option('--exec <command>', 'run this in a shell for each change, instead of printing it')
    .addOption(graceOption())
    .option('--keys-only', 'leave out the values')
    .addOption(keyHexOption())
    .details(
      `
Runs until Ctrl-C (exit code 130), also while nodes fail. It shows states, not every write: of
several quick changes of a key only the last may appear. Expiring is no change. "reset" means that
all keys come anew, and that others are gone; it appears with --all, and when no node remembers the
position. The table shows the beginning of each value; -o jsonl shows all of it.

The command of --exec gets the value on stdin, and QUORATE_CHANGE (put, delete or reset),
QUORATE_KEY (empty unless it is text), QUORATE_KEY_HEX and QUORATE_VERSION. One command runs at a
time. If it fails, kvctl exits with its code. With --resume that change comes again at the next
start, and up to 2,000 before it may too. So the command must be safe to repeat. It is no job
queue: each kvctl runs it for each change. When kvctl ends, so do all processes that the command
has started.

Examples:
  kvctl watch user/
  kvctl watch user/ --all --resume users.token -o jsonl
  kvctl watch flags/ --exec 'echo "$QUORATE_CHANGE $QUORATE_KEY: $(cat)"'`,
    )
    .run(async (settings, argument: string | undefined, options: WatchOptions) => {
      const { consistency = 'QUORUM', output = 'table' } = settings;
      if (consistency !== 'QUORUM' && consistency !== 'ONE')
        throw usageError('a watch reads at --consistency QUORUM or ONE');
      const { exec, resume, keysOnly } = options;
      const range = rangeOf(argument, options);
      const key = options.key === undefined ? undefined : keyArgument(options.key, options.keyHex);
      if (key !== undefined && Object.keys(range).length > 0)
        throw usageError('--key does not go with a prefix, --from and --to');
      const from = savedToken(resume) || (options.all === true ? 'everything' : 'now');
      await withKv(settings, async (kv) => {
        using ended = interruption('once');
        const { signal } = ended;
        const handler = exec === undefined ? undefined : new ChangeCommand(exec, options.grace);
        try {
          await follow(
            kv.watch({ ...range, key, keysOnly, consistency, from, signal }),
            resume,
            (change) => handler?.run(change, signal) ?? writeData(lineOf(change, output)),
          );
        } catch (error) {
          if (error instanceof KvError && error.field === 'from') {
            throw usageError(
              `${resume} holds no position of a watch of these keys; remove it to begin anew`,
            );
          }
          if (!signal.aborted) throw error;
          process.exitCode = EXIT.interrupted;
        } finally {
          await handler?.end();
        }
      });
    });
}

/** Saves a token only when its change has been handled. */
async function follow(
  changes: AsyncIterable<Seen>,
  file: string | undefined,
  handle: (change: Seen) => Promise<unknown> | undefined,
): Promise<void> {
  let saved = '';
  let isWaiting = true;
  const silence = setTimeout(() => {
    if (isWaiting) note('warning: the watch may be behind; see `kvctl cluster status`');
  }, SILENT_MS);
  try {
    for await (const change of changes) {
      isWaiting = false;
      await handle(change);
      if (file !== undefined && change.token !== saved) {
        await dataFlushed();
        await OutputFile.replace(file, `${change.token}\n`);
        saved = change.token;
      }
      isWaiting = true;
      silence.refresh();
    }
  } finally {
    clearTimeout(silence);
  }
}

/** Empty if there is none yet. */
function savedToken(path: string | undefined): string {
  if (path === undefined) return '';
  try {
    return readIfThere(path)?.trim() ?? '';
  } catch (error) {
    throw usageError(`--resume: ${path} cannot be read: ${(error as Error).message}`);
  }
}

/** A watch has no end, so `json` is a line for each change too. */
function lineOf(change: Seen, format: OutputFormat): string | Uint8Array {
  const { type } = change;
  if (type === 'resolved')
    return isJson(format) ? `${JSON.stringify({ type, at: isoTime(change.atMs) })}\n` : '';
  if (type === 'reset') return `${isJson(format) ? JSON.stringify({ type }) : type}\n`;
  const entry = type === 'put' ? change : Object.assign(change, { value: undefined });
  if (isJson(format)) return `${JSON.stringify({ type, ...entryView(entry) })}\n`;
  if (format === 'raw') return Buffer.concat([Buffer.from(`${type}\t`), rawLine(entry)]);
  const cells = [type.padEnd('delete'.length), bytesToDisplay(entry.key), valueStart(entry.value)];
  return `${cells.join('  ')}  ${formatVersion(entry.version)}\n`;
}
