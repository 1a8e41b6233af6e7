// `kvctl watch` prints each change to a key range, or runs a shell command for it. Every change
// carries a token that marks its position in the stream, which `--resume` saves in a file.

import type { KvCommand } from '../../options/kv-command.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { WatchChange } from '../../../src/client/api/types/watches.js';
import { withKv } from '../../options/connection.js';
import { EXIT, usageError } from '../../output/failure.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { changeView } from '../../output/entry-view.js';
import { OutputFile } from '../../output/output-file.js';
import { flushStdout, isJson, note, writeData, type OutputFormat } from '../../output/output.js';
import { WatchExec } from '../../process/watch-exec.js';
import { graceOption, keyArgument, keyHexOption } from '../../options/settings.js';
import {
  createRangeCommand,
  parseKeyRange,
  formatRawEntry,
  formatValuePreview,
  type ScanFlags,
} from './scan.js';
import { listenForInterrupt } from '../../process/interruption.js';
import { readFileIfExists } from '../../process/system.js';

interface WatchOptions extends ScanFlags {
  readonly key?: string;
  /** Whether to print the existing keys before the changes. */
  readonly all?: true;
  readonly expiry?: true;
  readonly resume?: string;
  readonly exec?: string;
  /** How long an `--exec` command has between SIGTERM and SIGKILL, in milliseconds. */
  readonly grace: number;
}

type WatchEvent = WatchChange<Uint8Array | undefined>;

/**
 * A healthy watch receives an event every few seconds. After this long without one, the command
 * prints a warning.
 */
const SILENCE_WARNING_MS = 15_000;

export function watchCommand(): KvCommand {
  return createRangeCommand('watch', 'print changes to keys as they happen')
    .option('--key <key>', 'watch only this key')
    .option('--all', 'print the existing keys first')
    .option('--expiry', 'print an "expire" event when a previously printed value expires')
    .option('--resume <file>', 'save the watch position in this file, and resume from it')
    .option('--exec <command>', 'run this shell command for each change instead of printing it')
    .addOption(graceOption())
    .option('--keys-only', 'omit the values')
    .addOption(keyHexOption())
    .details(
      `
Runs until Ctrl-C (exit code 130), and survives node failures. If a key changes several times in
quick succession, only the latest value may appear. The table truncates values; -o jsonl prints
them in full.

A "reset" event means that all current keys follow, and that any other key no longer exists. It
occurs with --all, and when no node can resume from the watch position.

--expiry applies only to keys printed by this run, so add --all to cover existing keys. The
"expire" event arrives a few seconds after the expiry time, once it is certain that the value was
not renewed.

The --exec command receives the value on stdin, and the variables QUORATE_CHANGE (put, delete,
expire or reset), QUORATE_KEY (empty for binary keys), QUORATE_KEY_HEX and QUORATE_VERSION.
Commands run one at a time. If one fails, kvctl exits with its exit code. With --resume, the next
run repeats that change and possibly up to 2,000 earlier ones, so the command must be idempotent.

--exec is not a job queue: every watching kvctl runs the command for every change. When kvctl
exits, it stops all processes that the command started.

Examples:
  kvctl watch user/
  kvctl watch user/ --all --resume users.token -o jsonl
  kvctl watch online/ --all --expiry
  kvctl watch flags/ --exec 'echo "$QUORATE_CHANGE $QUORATE_KEY: $(cat)"'`,
    )
    .run(async (settings, argument: string | undefined, options: WatchOptions) => {
      const { consistency = 'QUORUM', output = 'table' } = settings;
      if (consistency !== 'QUORUM' && consistency !== 'ONE')
        throw usageError('a watch supports only --consistency QUORUM or ONE');
      const { exec, resume, keysOnly, expiry } = options;
      const range = parseKeyRange(argument, options);
      const key = options.key === undefined ? undefined : keyArgument(options.key, options.keyHex);
      if (key !== undefined && Object.keys(range).length > 0)
        throw usageError('--key cannot be combined with a prefix, --from or --to');
      // Start at the saved token if there is one. Otherwise `everything` delivers the existing keys
      // first, and `now` only later changes.
      const from = readSavedToken(resume) || (options.all === true ? 'everything' : 'now');
      await withKv(settings, async (kv) => {
        using ended = listenForInterrupt('once');
        const { signal } = ended;
        const handler = exec === undefined ? undefined : new WatchExec(exec, options.grace);
        try {
          await consumeChanges(
            kv.watch({ ...range, key, keysOnly, expiry, consistency, from, signal }),
            resume,
            (change) => handler?.run(change, signal) ?? writeData(formatEvent(change, output)),
          );
        } catch (error) {
          // The SDK has rejected `from`, the saved token.
          if (error instanceof KvError && error.field === 'from') {
            throw usageError(
              `${resume} does not contain a watch position for these keys; to start over, name a new file with --resume`,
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

/**
 * Handles each change, and only then saves its token in `file`, so that a resumed watch misses
 * nothing.
 */
async function consumeChanges(
  changes: AsyncIterable<WatchEvent>,
  file: string | undefined,
  handle: (change: WatchEvent) => Promise<unknown> | undefined,
): Promise<void> {
  let savedToken = '';
  let isWaitingForEvent = true;
  const silenceTimer = setTimeout(() => {
    if (isWaitingForEvent) note('warning: the watch may be behind; see `kvctl cluster status`');
  }, SILENCE_WARNING_MS);
  try {
    for await (const change of changes) {
      isWaitingForEvent = false;
      await handle(change);
      if (file !== undefined && change.token !== savedToken) {
        // The change must have left this process before its token is saved.
        await flushStdout();
        // As a checkpoint, the file is replaced even if another user owns it.
        await OutputFile.replace(file, `${change.token}\n`, { isCheckpoint: true });
        savedToken = change.token;
      }
      isWaitingForEvent = true;
      silenceTimer.refresh();
    }
  } finally {
    clearTimeout(silenceTimer);
  }
}

/** Returns an empty string if no token has been saved yet. */
function readSavedToken(path: string | undefined): string {
  if (path === undefined) return '';
  try {
    return readFileIfExists(path)?.trim() ?? '';
  } catch (error) {
    throw usageError(`--resume: ${path} cannot be read: ${(error as Error).message}`);
  }
}

/** Formats one event. A watch never ends, so the `json` format also prints one line per event. */
function formatEvent(change: WatchEvent, format: OutputFormat): string | Uint8Array {
  if (isJson(format)) return `${JSON.stringify(changeView(change))}\n`;
  const { type } = change;
  // A resolved event is a progress marker: the changes before its time have been delivered.
  if (type === 'resolved') return '';
  if (type === 'reset') return 'reset\n';
  const entry = type === 'put' ? change : Object.assign(change, { value: undefined });
  if (format === 'raw') return Buffer.concat([Buffer.from(`${type}\t`), formatRawEntry(entry)]);
  const cells = [
    type.padEnd('delete'.length),
    bytesToDisplay(entry.key),
    formatValuePreview(entry.value),
  ];
  return `${cells.join('  ')}  ${formatVersion(entry.version)}\n`;
}
