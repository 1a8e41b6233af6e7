// The options and streaming output that `kvctl count`, `ls` and `du` share. A level is one step of
// the key hierarchy: the part of each key between a prefix and the next delimiter.

import { NO_BYTES } from '../../../src/core/bytes.js';
import { parseKeyRange } from './scan.js';
import { usageError } from '../../output/failure.js';
import { createArrayWriter } from '../../output/json-array.js';
import { KvCommand } from '../../options/kv-command.js';
import { formatJsonOutput, writeData, type Format } from '../../output/output.js';
import type { Progress } from '../../output/progress.js';
import { keyHexOption, type Settings } from '../../options/settings.js';
import type { KeyLevel } from './children.js';

export interface PrefixFlags {
  readonly prefix?: string;
  readonly keyHex?: true;
}

export interface LevelFlags extends PrefixFlags {
  readonly delimiter: string;
}

/** How a row is printed in each format. */
export interface ListingFormat<T> {
  /** The text that precedes the first row of a table. */
  readonly header: string;
  table(row: T): string;
  raw(row: T): Uint8Array;
  json(row: T): unknown;
}

export const NEWLINE = Buffer.from('\n');

/** Creates a command that takes a key prefix, as an argument or as `--prefix`. */
export function createPrefixCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .argument('[prefix]', 'include only keys with this prefix (same as --prefix)')
    .option('--prefix <prefix>', 'include only keys with this prefix')
    .addOption(keyHexOption());
}

/** Creates a command that takes a key prefix and a `--delimiter`. */
export function createLevelCommand(name: string, description: string): KvCommand {
  return createPrefixCommand(name, description).option(
    '--delimiter <text>',
    'separator between the levels of a key',
    '/',
  );
}

export function parsePrefix(argument: string | undefined, flags: PrefixFlags): Uint8Array {
  return parseKeyRange(argument, flags).prefix ?? NO_BYTES;
}

export function parseLevel(
  { consistency }: Settings,
  argument: string | undefined,
  flags: LevelFlags,
): KeyLevel {
  if (flags.delimiter === '') throw usageError('--delimiter must not be empty');
  return { prefix: parsePrefix(argument, flags), delimiter: flags.delimiter, consistency };
}

/** Prints rows as they arrive, without buffering them. */
export async function printStream<T>(
  format: Format,
  layout: ListingFormat<T>,
  rows: AsyncIterable<T>,
  progress: Progress,
): Promise<void> {
  // For the `json` format: adds the brackets and commas that make the rows one array.
  const array = createArrayWriter((row: T) => `  ${JSON.stringify(layout.json(row))}`);
  // A line of a JSON array ends only when the next one begins, so the progress display would
  // overwrite it.
  if (format === 'json' && process.stdout.isTTY) progress.stop();
  let { header } = layout;
  for await (const row of rows) {
    // Clear the progress display even if the output is a pipe, because its reader may print to the
    // same terminal.
    progress.clear();
    if (format === 'json') await writeData(array.entry(row));
    else if (format === 'jsonl') await writeData(formatJsonOutput(format, layout.json(row)));
    else await writeData(format === 'raw' ? layout.raw(row) : header + layout.table(row));
    header = '';
  }
  progress.stop();
  if (format === 'json') await writeData(array.end());
}
