// `kvctl export` scans the keys of a cluster, or of some prefixes, and streams them to a file or
// standard output as JSON or CSV.

import { scanEntries, viewOf } from '../../../src/client/internal.js';
import { KvError, type Entry } from '../../../src/index.js';
import { listResponding } from '../../admin/cluster-status.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { withKv } from '../../options/connection.js';
import { formatDuration, formatItems } from '../../output/format.js';
import { createExportWriter, type ExportWriter } from './export-writer.js';
import { requireKvError, usageError } from '../../output/failure.js';
import { note, writeData } from '../../output/output.js';
import { OutputFile } from '../../output/output-file.js';
import { Progress } from '../../output/progress.js';
import { extensionOf, RECORD_FORMATS, type RecordFormat } from '../../input/record-source.js';
import { keyHexOption, type Settings } from '../../options/settings.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  warnOfEmptyPrefixes,
  parsePrefixList,
  type PrefixListFlags,
} from '../../options/prefixes.js';
import { ListOption } from '../../options/repetition.js';

interface ExportOptions extends PrefixListFlags {
  readonly values?: true;
  readonly format?: RecordFormat;
  readonly columns?: string;
  readonly separator?: string;
  readonly bom?: true;
  readonly salvage?: true;
}

const SEPARATORS = [',', ';', '|', 'tab'];
/**
 * A scan may need to write, for read repair or to settle a transaction. It fails with one of these
 * codes if the replicas cannot write.
 */
const BLOCKED_CODES: ReadonlySet<string> = new Set([
  'NO_QUORUM',
  'TIMED_OUT',
  'STORE_FAILED',
  'DISK_FULL',
]);
/** Output is buffered up to this length before it is written. */
const BUFFER_CHARACTERS = 64 * 1024;

export function exportCommand(): KvCommand {
  return new KvCommand('export', 'export keys and values to a JSON or CSV file')
    .argument('[file]', 'output file, or - for standard output (the default)')
    .addOption(new ListOption('--prefix <prefix>', 'export only keys with this prefix'))
    .addOption(keyHexOption())
    .option('--values', 'export only the values, which must be JSON')
    .choice(
      '--format <format>',
      'output format (default: based on the file name, otherwise jsonl)',
      RECORD_FORMATS,
    )
    .option(
      '--columns <names>',
      'CSV columns for --values (default: the fields of the first record)',
    )
    .choice('--separator <character>', 'CSV field separator (default: ,)', SEPARATORS)
    .option('--bom', 'start CSV with a byte order mark, which Excel needs for non-ASCII text')
    .option('--salvage', 'save what the replicas have, even if their disks refuse writes')
    .details(
      `
Writes {"key": ..., "value": ..., "version": ...} for each key, in key order, in a form that kvctl
import can read. Values that expire also have "expiresAt", except with --values. Reads at QUORUM by
default. The output file appears only when the export is complete.

--salvage neither repairs replicas that differ nor waits for undecided transactions, because both
need writes. It may include writes that failed, and saves the old values of such transactions' keys.

Examples:
  kvctl export backup.jsonl
  kvctl export --prefix city/ --values cities.json
  kvctl export --prefix user/ --values --bom --separator ';' users.csv
  kvctl export | gzip > backup.jsonl.gz`,
    )
    .run(async (settings, file: string | undefined, options: ExportOptions) => {
      if (options.columns !== undefined && options.values !== true) {
        throw usageError('--columns requires --values');
      }
      const format =
        options.format ?? RECORD_FORMATS.find((each) => each === extensionOf(file)) ?? 'jsonl';
      if (format !== 'csv' && (options.bom === true || options.separator !== undefined)) {
        throw usageError(
          '--bom and --separator require CSV: use a .csv file name, or add --format csv',
        );
      }
      const writer = createExportWriter({
        format,
        valuesOnly: options.values === true,
        columns: options.columns?.split(','),
        separator: options.separator === 'tab' ? '\t' : (options.separator ?? ','),
      });
      const prefixes = parsePrefixList(options);
      await withKv(settings, async (kv) => {
        await warnOfEmptyPrefixes(kv, prefixes);
        // Look for locked keys before the scan. Afterward, a transaction may have ended although
        // the scan saved the old values of its keys.
        const lockWarning = options.salvage && (await describeLockedKeys(settings));
        // The file is opened after connecting, so that a wrong endpoint leaves the disk untouched.
        // An `OutputFile` appears under its name only at `commit`; `abandon` discards it.
        const output = file === undefined || file === '-' ? undefined : await openOutput(file);
        using stopped = listenForInterrupt('once');
        const { signal } = stopped;
        try {
          const scans = prefixes.map((prefix) => () => {
            const range = { prefix, consistency: settings.consistency, signal };
            // `kv.scan` has no option for salvaging, so that mode uses the SDK's internal scan.
            return options.salvage
              ? (scanEntries(viewOf(kv), range, 'salvage') as AsyncIterable<Entry<Uint8Array>>)
              : kv.scan(range);
          });
          const write = (text: string) =>
            output === undefined ? writeData(text) : output.write(text);
          // The byte order mark.
          if (options.bom === true) await write('\ufeff');
          const startedAtMs = performance.now();
          const keys = await writeAll(scans, writer, write);
          await output?.commit();
          note(`${formatItems(keys, 'key')} in ${formatDuration(performance.now() - startedAtMs)}`);
          if (lockWarning) note(`warning: ${lockWarning}`);
        } catch (error) {
          await output?.abandon();
          if (signal.aborted) throw interruptedError(`${signal.reason}: stopped`);
          throw options.salvage ? error : withSalvageAdvice(error);
        }
      });
    });
}

function openOutput(file: string): Promise<OutputFile> {
  const warning = `warning: this user cannot keep the owner, group or ACL of ${file}, so others may be unable to read it`;
  return OutputFile.open(file, { onLostReaders: () => note(warning) });
}

/** Returns a warning unless the nodes report that no key is locked. */
async function describeLockedKeys(settings: Settings): Promise<string | undefined> {
  const status = await fetchClusterStatus(settings).catch(requireKvError);
  const responding = status instanceof KvError ? [] : listResponding(status);
  const locks = responding.flatMap(({ id, report: { transactions } }) =>
    transactions.intents ? `${formatItems(transactions.intents, 'key')} on ${id}` : [],
  );
  if (responding.length > 0 && locks.length === 0) return undefined;
  const finding =
    locks.length > 0
      ? `transactions had locked ${locks.join(', ')}`
      : "the nodes' status could not be read, so transactions may have locked keys";
  return `${finding}. Such keys may have been saved with their OLD values, or left out if they are new, even if the transaction was acknowledged. To check a key, run \`kvctl explain KEY\`.`;
}

function withSalvageAdvice(error: unknown): unknown {
  if (!(error instanceof KvError) || !BLOCKED_CODES.has(error.code)) return error;
  const advice =
    'Try --salvage. It gets past nodes that cannot write, and saves the old values of keys whose transaction is undecided. For other causes, run `kvctl doctor`.';
  return Object.assign(error, { advice });
}

/** Runs the scans one after another, writes their entries, and returns their number. */
async function writeAll(
  scans: readonly (() => AsyncIterable<Entry<Uint8Array>>)[],
  writer: ExportWriter,
  write: (text: string) => Promise<unknown> | undefined,
): Promise<number> {
  using progress = new Progress({ verb: 'exported', items: 'keys' });
  let keys = 0;
  let buffered = '';
  for (const scan of scans)
    for await (const entry of scan()) {
      buffered += writer.entry(entry);
      keys++;
      if (buffered.length < BUFFER_CHARACTERS) continue;
      await write(buffered);
      buffered = '';
      progress.update(keys);
    }
  await write(buffered + writer.end());
  return keys;
}
