// `kvctl import` stores records from JSON, CSV or a dump of etcd or Consul. This file handles
// options and reports; import-run.ts does the work. The options become a *plan*, which says how to
// turn a record into a key, a value and an expiry. Progress is saved in a checkpoint file, so that
// an interrupted import can continue.

import { UnreadableInputError, REIMPORT_WARNING } from '../../input/unreadable-input-error.js';
import { printable } from '../../output/byte-text.js';
import { withKv } from '../../options/connection.js';
import {
  formatCount,
  formatDuration,
  formatItems,
  computeRatePerSecond,
} from '../../output/format.js';
import { EXIT, usageError, markIfPartial } from '../../output/failure.js';
import { openInput } from '../../input/input.js';
import { listRequiredFields, describeImportPlan, type ImportPlan } from './import-entry.js';
import { ImportProgress, formatRejections } from './import-progress.js';
import { checkFile, ImportCheck, type CheckOptions } from './import-check.js';
import { runImport } from './import-run.js';
import { parseKeyTemplate } from './key-template.js';
import { createAddTtlTarget, buildLeasePlan, type LeaseOptions } from './leased-keys.js';
import { note, printFields, type Format } from '../../output/output.js';
import { dryRunOption, Preview, MAX_DRY_RUN_CONCURRENCY } from '../../output/preview.js';
import { createPreviewTarget } from './import-preview.js';
import { createExpiryFieldParser, type ExpiryField } from './record-expiry.js';
import { FOREIGN_STORES, RECORD_FORMATS } from '../../input/record-source.js';
import {
  buildSourceOptions,
  describeInputOptions,
  parseSeparator,
  type InputOptions,
} from './input-options.js';
import { identifyInput, requireUnchanged } from './resume-point.js';
import { durationOption, encodingOption, ttlArgument } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

interface ImportOptions extends LeaseOptions, InputOptions, CheckOptions {
  readonly key?: string;
  readonly value?: string;
  readonly concurrency: number;
  /** How long to keep retrying a record, in milliseconds. */
  readonly giveUp: number;
  readonly ttlField?: ExpiryField;
  readonly expiresField?: ExpiryField;
  readonly dryRun?: true;
  readonly rejects?: string;
  readonly resumeFile?: string;
  readonly restart?: true;
}

const warn = (line: string) => note(`warning: ${line}`);

export function importCommand(): KvCommand {
  return new KvCommand('import', 'import records from JSON lines, a JSON array or CSV')
    .argument('[file]', 'input file, or - for standard input (the default)')
    .option(
      '--key <template>',
      "template that builds each key from the record's fields (see below)",
    )
    .option('--value <field>', 'store this field instead of the whole record')
    .choice(
      '--format <format>',
      'input format (default: based on the file name or first character)',
      RECORD_FORMATS,
    )
    .addOption(encodingOption())
    .option(
      '--separator <character>',
      'CSV field separator: , ; | or tab (default: detected from the header)',
      parseSeparator,
    )
    .option(
      '--columns <names>',
      'the column names of a CSV file that has no header, separated by commas',
    )
    .option('--pad-rows', 'accept CSV rows that omit their last cells, and store those as empty')
    .count('--skip-lines <n>', 'ignore this many title lines at the top of a CSV file', 1, 100)
    .option('--array <field>', 'import the elements of this array inside a JSON object')
    .option(
      '--keyed-by <field>',
      "import the members of a JSON object; --key gets each member's name as this field",
    )
    .choice(
      '--from <store>',
      'import the output of "etcdctl get -w json" or "consul kv export"; use etcd-keys if it has no values',
      FOREIGN_STORES,
    )
    .count('--concurrency <n>', 'number of puts in flight, 1 to 4096', 1, 4_096, 2_048)
    .addOption(durationOption('--give-up', 'stop after retrying a record for this long', '60s'))
    .option(
      '--ttl <duration>',
      'TTL for all records that have no expiry of their own, such as 30s, 12h or 7d',
      ttlArgument,
    )
    .option('--lease-ttl <duration>', 'TTL for only the keys that had a lease in etcd', ttlArgument)
    .option('--skip-leased', 'leave out the keys that had a lease in etcd')
    .option(
      '--only-leased',
      'after an earlier import, add --lease-ttl to the leased keys that are unchanged, and write nothing else',
    )
    .option(
      '--ttl-field <field[:unit]>',
      "read each record's TTL from this field; numbers need a unit, as in ttl:s",
      createExpiryFieldParser('ttl'),
    )
    .option(
      '--expires-field <field[:unit]>',
      "read each record's expiry time from this field: ISO 8601, or a Unix timestamp if you add a unit",
      createExpiryFieldParser('expires'),
    )
    .option('--allow-duplicates', 'if records have the same key, keep only the last one')
    .option('--allow-empty-fields', 'accept records in which a field of --key is empty')
    .option(
      '--literal-braces',
      'accept {{name}} in --key as text, although records have that field',
    )
    .option('--ignore-expiry', 'store keys without the lease or the unused expiry field they have')
    .addOption(dryRunOption())
    .option('--rejects <file>', 'write rejected records to this file, as JSON lines')
    .option('--resume-file <file>', 'checkpoint file (default: FILE.quorate-resume)')
    .option('--restart', 'ignore the checkpoint and start from the beginning')
    .details(
      `
In --key, {name} inserts a field, {place.name} a nested field, and {{ a literal brace. So {{{name}}}
puts a field in braces, as a key group needs. The value is the whole record as JSON. A record is
rejected if a key field is missing.

The import stops at two records with the same key, an empty key field, an expiry or a lease that
would be lost, and an unclosed quote or JSON value. A file is checked before anything is stored. A
pipe stops at the fault, and the error says how many records were stored.

Without --key, records must be in export format: {"key": ..., "value": ...}, optionally with
"expiresAt" or "ttl": "30s". Expired records are counted but not stored, and -1 means no expiry.
Each unused field causes one warning, even with --dry-run.

The format and separator are detected from the start of the file. If they are ambiguous,
nothing is stored and the error says which option to pass. The CSV header is the first line that is
not blank. If titles are above it, give --skip-lines.

An etcd export that --limit has cut short stops the import. To import it as one of several pages,
add --array kvs.

To resume an interrupted import, run the same command again. Exits with 1 if records were rejected
or the import stopped early.

Examples:
  kvctl import cities.json --key 'city/{country}/{name}/{lat},{lng}'
  kvctl export --prefix city/ | kvctl --endpoints other:7101 import
  kvctl import users.csv --key 'user/{id}' --value email
  kvctl import orders.csv --key 'order/{{{customer}}}/{id}' --columns id,customer,total
  kvctl import response.json --key 'user/{id}' --array data.users
  kvctl import users-by-id.json --key 'user/{id}' --keyed-by id
  kvctl import sessions.jsonl --key 'session/{id}' --ttl 12h
  kvctl import kunden.csv --key 'customer/{Nr}' --encoding windows-1252
  kvctl import tokens.csv --key 'token/{id}' --expires-field expiration:s --dry-run
  etcdctl get '' --prefix -w json | kvctl import --from etcd --lease-ttl 10m`,
    )
    .run(async (settings, file: string | undefined, options: ImportOptions) => {
      const plan = buildImportPlan(options);
      const source = await buildSourceOptions(options, listRequiredFields(plan));
      const input = openInput(file, 'name a file to import, or pipe one in');
      const preview = options.dryRun && new Preview(settings.output);
      const defaultResumeFile = input.path === '-' ? undefined : `${input.path}.quorate-resume`;
      const resumeFile = options.resumeFile ?? defaultResumeFile;
      const progress = new ImportProgress({
        input: identifyInput(input.path, input.stats),
        plan: describeImportPlan(plan) + describeInputOptions(source),
        resumeFile,
        rejectsFile: options.rejects,
        isDryRun: options.dryRun === true,
        isRestart: options.restart === true,
      });
      if (progress.resumedAfter > 0) {
        note(`Continuing after record ${formatCount(progress.resumedAfter)} (from ${resumeFile}).`);
      }
      if (plan.ttlMs !== undefined && isDump(options)) warn(formatTtlWarning(options));
      const startedAtMs = performance.now();
      const { giveUp: giveUpMs } = options;
      // --dry-run and --only-leased read each key from the cluster, so they get a lower
      // concurrency.
      const readsKeys = options.dryRun ?? options.onlyLeased;
      const concurrency = Math.min(
        options.concurrency,
        readsKeys ? MAX_DRY_RUN_CONCURRENCY : Infinity,
      );
      using check = new ImportCheck(plan, options);
      try {
        await withKv(settings, async (kv) => {
          const isFile = input.stats !== undefined;
          if (isFile) await checkFile(input.path, source, plan, check);
          // The target receives the puts. A dry run only lists them, and --only-leased only adds a
          // TTL to keys that are unchanged since an earlier import.
          const defaultTarget = preview ? createPreviewTarget(kv, preview) : kv;
          const target = options.onlyLeased ? createAddTtlTarget(kv, preview) : defaultTarget;
          const hasUniqueKeys = !options.allowDuplicates;
          const run = {
            source,
            concurrency,
            giveUpMs,
            hasUniqueKeys,
            check: isFile ? undefined : check,
          };
          await runImport(target, input, plan, run, progress);
          requireUnchanged(input);
        });
      } catch (error) {
        if (!preview) notePartialProgress(progress, resumeFile, error);
        throw markIfPartial(error, !preview && progress.mayHaveWritten);
      } finally {
        progress.close();
        noteProblems(progress, options);
      }
      if (preview && progress.expiredThisRun > 0)
        note(`It would skip ${formatItems(progress.expiredThisRun, 'expired record')}.`);
      if (preview) await preview.end();
      else await printReport(settings.output, progress, check, performance.now() - startedAtMs);
      if (progress.rejectedInAllRuns > 0) process.exitCode = EXIT.error;
    });
}

/** Validates the options, and builds the plan for converting records to keys and values. */
function buildImportPlan(options: ImportOptions): ImportPlan {
  const { key, value, from, ttl, ttlField, expiresField } = options;
  const expiryFields = [ttlField, expiresField].filter((field) => field !== undefined);
  if (value !== undefined && key === undefined) throw usageError('--value requires --key');
  if (from !== undefined && key !== undefined)
    throw usageError('--key cannot be combined with --from, which keeps the keys as they are');
  if (from !== undefined && expiryFields.length > 0)
    throw usageError(
      '--ttl-field and --expires-field cannot be combined with --from, whose records have no expiry',
    );
  return {
    key: key === undefined ? undefined : parseKeyTemplate(key),
    valueField: value?.split('.'),
    ttlMs: ttl,
    expiryFields,
    leases: buildLeasePlan(options),
  };
}

/**
 * Returns whether the input looks like the dump of a store. In a dump, a key without an expiry is
 * meant to be permanent, so --ttl deserves a warning.
 */
function isDump({ key, value, ttlField, expiresField }: ImportOptions): boolean {
  const isExportFormat = key === undefined;
  const hasExpiryField = (ttlField ?? expiresField) !== undefined;
  // `--value value` stores a field named `value`, as the records of a key-value store have.
  return isExportFormat || value === 'value' || hasExpiryField;
}

function formatTtlWarning({ from, leaseTtl }: ImportOptions): string {
  const isEtcd = from !== undefined && from !== 'consul';
  const instead =
    isEtcd && leaseTtl === undefined
      ? ' To expire only the keys that had a lease, give --lease-ttl instead.'
      : '';
  return `--ttl applies to all keys that have no other expiry, so permanent keys will expire too.${instead} To undo it, import again without --ttl. ${REIMPORT_WARNING}`;
}

/** Tells the user how far the import got before this error stopped it. */
function notePartialProgress(
  progress: ImportProgress,
  resumeFile: string | undefined,
  error: unknown,
): void {
  if (progress.isSaved) {
    note(
      `Done so far: ${formatItems(progress.records, 'record')}. To resume, run the same command again (progress is in ${resumeFile}).`,
    );
  } else if (progress.storedThisRun > 0) {
    const couldResume = resumeFile === undefined && !(error instanceof UnreadableInputError);
    const hint = couldResume
      ? ' With --resume-file, the next import could continue after an interruption.'
      : ` ${REIMPORT_WARNING}`;
    note(`Stored before the error: ${formatItems(progress.storedThisRun, 'record')}.${hint}`);
  } else if (error instanceof UnreadableInputError && !progress.mayHaveWritten) {
    note(`Nothing ${progress.resumedAfter > 0 ? 'more ' : ''}was stored.`);
  }
}

/**
 * Prints the final report, which is documented in cli/README.md. `rejected` includes the runs that
 * this one resumes.
 */
function printReport(
  format: Format,
  progress: ImportProgress,
  { duplicates, mayHaveMoreDuplicates }: ImportCheck,
  durationMs: number,
): Promise<void> {
  const { storedThisRun, rejectedInAllRuns, expiredThisRun, skippedThisRun, resumedAfter } =
    progress;
  const view = {
    stored: storedThisRun,
    rejected: rejectedInAllRuns,
    expired: expiredThisRun,
    skipped: skippedThisRun,
    duplicates,
    duplicatesAreMore: mayHaveMoreDuplicates,
    resumedAfter,
    durationMs: Math.round(durationMs),
    perSecond: computeRatePerSecond(storedThisRun, durationMs),
  };
  const fields = Object.entries({
    stored: formatCount(storedThisRun),
    rejected: formatCount(rejectedInAllRuns),
    ...(expiredThisRun > 0 && { 'had expired': formatCount(expiredThisRun) }),
    ...(skippedThisRun > 0 && { skipped: formatCount(skippedThisRun) }),
    'duplicate keys': `${mayHaveMoreDuplicates ? 'at least ' : ''}${formatCount(duplicates)}`,
    'resumed after': formatCount(resumedAfter),
    took: formatDuration(view.durationMs),
    rate: `${formatCount(view.perSecond)}/s`,
  });
  return printFields(format, fields, view);
}

function noteProblems(
  { rejectedInAllRuns, firstRejections }: ImportProgress,
  { rejects: file, dryRun }: ImportOptions,
): void {
  for (const line of formatRejections(firstRejections)) note(printable(line));
  if (rejectedInAllRuns > firstRejections.length) {
    const where =
      file === undefined || dryRun
        ? `To write all of them to a file, use --rejects FILE${dryRun ? ' without --dry-run' : ''}`
        : `All of them are in ${file}`;
    note(`${formatCount(rejectedInAllRuns)} records were rejected. ${where}.`);
  }
}
