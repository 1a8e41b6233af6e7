// `kvctl scan` streams the keys of a prefix or range, with their values. This file also exports the
// range options and formatting that `kvctl watch` and the listing commands reuse.

import { NO_BYTES } from '../../../src/core/bytes.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { withKv } from '../../options/connection.js';
import { entryView, formatIsoTime } from '../../output/entry-view.js';
import { usageError } from '../../output/failure.js';
import { renderTable, writeData, type Column } from '../../output/output.js';
import { keyArgument, keyHexOption } from '../../options/settings.js';
import type { Entry } from '../../../src/index.js';
import { KvCommand } from '../../options/kv-command.js';
import { createArrayWriter } from '../../output/json-array.js';
import { checkPrefix } from '../../options/prefixes.js';

export interface ScanFlags {
  readonly prefix?: string;
  readonly from?: string;
  readonly to?: string;
  readonly reverse?: true;
  readonly limit?: number;
  readonly keysOnly?: true;
  readonly keyHex?: true;
}

type ScannedEntry = Entry<Uint8Array | undefined>;

const KEY: Column<ScannedEntry> = { title: 'KEY', cell: ({ key }) => bytesToDisplay(key) };
const VALUE: Column<ScannedEntry> = {
  title: 'VALUE',
  cell: ({ value }) => formatValuePreview(value),
};
const VERSION: Column<ScannedEntry> = {
  title: 'VERSION',
  cell: (entry) => entryView(entry).version,
};
const EXPIRES_AT: Column<ScannedEntry> = {
  title: 'EXPIRES AT',
  cell: ({ expiresAtMs }) => (expiresAtMs === undefined ? '-' : formatIsoTime(expiresAtMs)),
};
const PREVIEW_CHARACTERS = 60;
/** For the preview of a value longer than this, only `LONG_VALUE_DECODED_BYTES` are decoded. */
const LONG_VALUE_BYTES = 4_096;
const LONG_VALUE_DECODED_BYTES = 256;
/** Tables are printed in blocks of this many rows, so that memory stays bounded for any scan. */
const ROWS_PER_BLOCK = 500;

/** Creates a command that takes a key range, which {@link parseKeyRange} parses. */
export function createRangeCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .argument('[prefix]', 'include only keys with this prefix (same as --prefix)')
    .option('--prefix <prefix>', 'include only keys with this prefix')
    .option('--from <key>', 'start of the key range (inclusive)')
    .option('--to <key>', 'end of the key range (exclusive)');
}

export function scanCommand(): KvCommand {
  return createRangeCommand('scan', 'print keys in order, with their values')
    .option('--reverse', 'scan in descending key order')
    .count('--limit <n>', 'print at most this many keys', 1, Number.MAX_SAFE_INTEGER)
    .option('--keys-only', 'omit the values; add -o raw to print only keys')
    .addOption(keyHexOption())
    .details(
      `
The default table shows truncated values and their expiry times. For complete values, use -o raw
(key, tab, value) or -o jsonl (one object per line). Deleted and expired keys are skipped.

With --keys-only, the table still includes a header and versions. Add -o raw to print one key per
line.

Examples:
  kvctl scan city/CH/ --limit 10
  kvctl scan --from user/1 --to user/2 -o jsonl
  kvctl scan --prefix city/ --keys-only -o raw > keys.txt`,
    )
    .run(async (settings, argument: string | undefined, options: ScanFlags) => {
      const range = parseKeyRange(argument, options);
      const { keysOnly = false, reverse, limit } = options;
      const columns = keysOnly ? [KEY, VERSION] : [KEY, VALUE, VERSION];
      await withKv(settings, async (kv) => {
        // Pass the consistency level explicitly. If LINEARIZABLE were only the connection's
        // default, the scan would silently read at QUORUM.
        const { consistency } = settings;
        const entries = kv.scan({ ...range, consistency, keysOnly, reverse, limit });
        switch (settings.output ?? 'table') {
          case 'table':
            return printBlocks(entries, columns);
          case 'json':
            return printArray(entries);
          case 'jsonl':
            return printEach(entries, (entry) => `${JSON.stringify(entryView(entry))}\n`);
          case 'raw':
            return printEach(entries, formatRawEntry);
        }
      });
    });
}

/** Formats an entry as its unescaped key, a tab, its unescaped value and a line break. */
export function formatRawEntry({ key, value }: ScannedEntry): Uint8Array {
  const cells = value === undefined ? [key] : [key, Buffer.from('\t'), value];
  return Buffer.concat([...cells, Buffer.from('\n')]);
}

/** Converts the prefix argument, `--prefix`, `--from` and `--to` to the bounds of a scan. */
export function parseKeyRange(
  argument: string | undefined,
  options: ScanFlags,
): { prefix?: Uint8Array; gte?: Uint8Array; lt?: Uint8Array } {
  const isHex = options.keyHex;
  if (argument !== undefined && options.prefix !== undefined) {
    throw usageError('a prefix argument cannot be combined with --prefix');
  }
  const prefix = argument ?? options.prefix;
  if (prefix !== undefined && (options.from !== undefined || options.to !== undefined)) {
    throw usageError('a prefix cannot be combined with --from or --to');
  }
  if (prefix) return { prefix: checkPrefix('prefix', keyArgument(prefix, isHex)) };
  const [gte, lt] = [options.from, options.to].map((text) =>
    text === undefined ? undefined : keyArgument(text, isHex),
  );
  if (lt !== undefined && compareKeys(gte ?? NO_BYTES, lt) >= 0)
    throw usageError(
      `--to: must ${gte?.length ? 'sort after --from' : 'not be empty'}, or no key is in the range`,
      'The range includes --from and excludes --to. --from is the lower key, also for a reverse scan.',
    );
  return { ...(gte && { gte }), ...(lt && { lt }) };
}

async function printEach(
  entries: AsyncIterable<ScannedEntry>,
  line: (entry: ScannedEntry) => string | Uint8Array,
): Promise<void> {
  for await (const entry of entries) {
    // A promise is returned only when the output buffer is full.
    const drained = writeData(line(entry));
    if (drained !== undefined) await drained;
  }
}

async function printArray(entries: AsyncIterable<ScannedEntry>): Promise<void> {
  const array = createArrayWriter((entry: ScannedEntry) => `  ${JSON.stringify(entryView(entry))}`);
  await printEach(entries, (entry) => array.entry(entry));
  await writeData(array.end());
}

async function printBlocks(
  entries: AsyncIterable<ScannedEntry>,
  columns: readonly Column<ScannedEntry>[],
): Promise<void> {
  let block: ScannedEntry[] = [];
  let printedColumns: readonly Column<ScannedEntry>[] = [];
  const print = async () => {
    // Once a block has added the EXPIRES AT column, all later blocks keep it.
    const showsExpiry =
      printedColumns.length > columns.length || block.some(({ expiresAtMs }) => expiresAtMs);
    const blockColumns = showsExpiry ? [...columns, EXPIRES_AT] : columns;
    const table = renderTable(blockColumns, block);
    // The header is printed for the first block, and again when the first expiring value adds a
    // column.
    await writeData(
      blockColumns.length === printedColumns.length ? table.slice(table.indexOf('\n') + 1) : table,
    );
    printedColumns = blockColumns;
    block = [];
  };
  for await (const entry of entries) {
    block.push(entry);
    if (block.length === ROWS_PER_BLOCK) await print();
  }
  if (printedColumns.length === 0 || block.length > 0) await print();
}

/** Returns the start of a value as text, for a table cell. */
export function formatValuePreview(value: Uint8Array | undefined): string {
  if (value === undefined) return '';
  // Text that is cut inside a character would be mistaken for binary data. A long value is
  // therefore cut between characters, well beyond the preview, and the preview is cut from the
  // decoded text.
  const text = bytesToDisplay(
    value.length > LONG_VALUE_BYTES
      ? dropLastCharacter(value.subarray(0, LONG_VALUE_DECODED_BYTES))
      : value,
  );
  return text.length > PREVIEW_CHARACTERS ? `${text.slice(0, PREVIEW_CHARACTERS)}…` : text;
}

/**
 * Drops the last UTF-8 character, which may be incomplete. Continuation bytes have the form
 * 10xxxxxx.
 */
function dropLastCharacter(bytes: Uint8Array): Uint8Array {
  let end = bytes.length;
  // Skips the continuation bytes of a character of up to 4 bytes. `end - 1` is then its first byte.
  while (end > bytes.length - 4 && ((bytes[end - 1] as number) & 0xc0) === 0x80) end--;
  return bytes.subarray(0, Math.max(end - 1, 0));
}
