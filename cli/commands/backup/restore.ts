// `kvctl restore` writes a backup to a cluster, or inspects a backup without one. This file handles
// options and output; restore-run.ts does the writing. A chain is a full backup plus the
// incremental backups that build on it.

import { stat } from 'node:fs/promises';
import { InvalidArgumentError, Option, type Command } from 'commander';
import { accessToJson } from '../../../src/core/access/access-record.js';
import { KvError } from '../../../src/core/errors.js';
import { notFoundError, usageError, markIfPartial } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { formatCount, formatDuration, formatItems } from '../../output/format.js';
import { note, printView, writeData, type OutputFormat } from '../../output/output.js';
import { dryRunOption, formatWriteCounts, Preview } from '../../output/preview.js';
import { Progress } from '../../output/progress.js';
import {
  keyArgument,
  keyHexOption,
  outputFormatOf,
  resolveSettings,
  type Settings,
} from '../../options/settings.js';
import { parsePrefixList, type PrefixListFlags } from '../../options/prefixes.js';
import { ListOption } from '../../options/repetition.js';
import type { BackupFile } from './backup-file.js';
import type { BackupChain } from './chain.js';
import { formatBackupLine } from './file-format.js';
import { openDiskFolder, type BackupFolder } from './folder.js';
import {
  openAllChains,
  openChainAt,
  checkChain,
  checkAndPrintChains,
  printBackupList,
} from './inspect.js';
import { giveUpOption, withBackupContext, type BackupContext } from './backup-context.js';
import { STREAM_ADVICE } from './restore-conflicts.js';
import { RestoreTally, type RestoreJob } from './restore-job.js';
import { previewRestore, checkRestore, restoreKeys } from './restore-run.js';
import {
  mayRestoreAccess,
  restoreAccess,
  resultWithoutRevocations,
  type AccessRestoreResult,
} from './restore-access.js';
import { dropForeignRevocations } from './revocation-scope.js';
import { findSavedAccess } from './saved-access.js';
import {
  selectPrefixes,
  readSelectedLines,
  selectKeys,
  type RestoreSelection,
} from './selection.js';
import { withSingleFile } from './single-file.js';
import { toLatin1 } from '../../../src/core/bytes.js';

interface RestoreOptions extends PrefixListFlags {
  /** In epoch milliseconds. */
  readonly at?: number;
  readonly key?: string[];
  readonly to?: string;
  readonly dryRun?: true;
  readonly replace?: true;
  readonly missing?: true;
  readonly rewind?: string[];
  readonly keepPosition?: string[];
  readonly list?: true;
  readonly check?: true;
  readonly print?: true;
  readonly printRoles?: true;
  /** False with `--no-roles`. */
  readonly roles: boolean;
  /** How long to keep retrying, in milliseconds. */
  readonly giveUp: number;
}

const MODES = ['replace', 'missing', 'list', 'check', 'print'];
const INSPECTIONS = ['list', 'check', 'print', 'printRoles'];
const LAST_MS_OF_SECOND = 999;
const ISO_TIME = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(:\d\d(?:\.\d{1,3})?)?(?:Z|[+-]\d\d:\d\d)$/;

/**
 * Creates an option that conflicts with the other modes, and with the options in `alsoConflicts`.
 */
const modeOption = (name: string, description: string, ...alsoConflicts: string[]): Option =>
  new Option(`--${name}`, description).conflicts([
    ...MODES.filter((other) => other !== name),
    ...alsoConflicts,
  ]);

export function restoreCommand(): Command {
  return new KvCommand('restore', 'restore a backup to a cluster of any size, or inspect a backup')
    .argument('<folder>', 'backup folder, a single full backup file, or - for standard input')
    .option(
      '--at <time>',
      'use the latest snapshot at or before this time (default: the newest)',
      parseSnapshotTime,
    )
    .addOption(new ListOption('--prefix <prefix>', 'select only keys with this prefix'))
    .addOption(new ListOption('--key <key>', 'select only this key').conflicts('prefix'))
    .option('--to <prefix>', 'restore under this prefix or key instead of the original one')
    .addOption(keyHexOption())
    .addOption(
      modeOption(
        'replace',
        'overwrite keys that differ, and delete keys that are not in the backup',
      ),
    )
    .addOption(modeOption('missing', 'restore only keys that do not exist, using compare-and-set'))
    .addOption(
      new ListOption(
        '--rewind <consumer>',
        'deliver the events again that this consumer got after the backup',
      ).conflicts(INSPECTIONS),
    )
    .addOption(
      new ListOption('--keep-position <consumer>', 'do not deliver those events again').conflicts(
        INSPECTIONS,
      ),
    )
    .addOption(dryRunOption().conflicts(['list', 'check', 'print']))
    .addOption(modeOption('list', 'list the snapshots', 'at', 'prefix', 'key', 'to'))
    .addOption(modeOption('check', 'read and verify the files', 'prefix', 'key', 'to'))
    .addOption(modeOption('print', 'print the keys in export format'))
    .addOption(
      modeOption(
        'print-roles',
        'print the roles and revocations, for kvctl role load',
        'prefix',
        'key',
        'to',
        'dryRun',
        'roles',
      ),
    )
    .option('--no-roles', 'restore only keys, without roles and revocations')
    .addOption(giveUpOption())
    .details(
      `
Before you restore, stop the applications that write these keys. The backup files are verified
before anything is written, and restored keys get new versions. If you run the command again, it
writes only what has not been restored yet.

Exits with 2 if the snapshot has no key under a --prefix or lacks a --key, and reports the
newest snapshot that has them. Exits with 4 if the key range already holds other data, unless you
pass --replace or --missing.

The consumers of streams may keep running: they wait at each restored stream until the restore is
complete. If one would get events again, the restore exits with 4 unless you name it in --rewind or
--keep-position. A restore of the whole cluster rewinds all consumers.

A full restore to another cluster first adds the saved roles and revocations, which requires the
admin role. It never changes an existing role or removes a revocation. It leaves out revocations
that were made for another CA or cluster name, or that could lock out a member. With the writer
role, only the keys are restored.

--list, --check, --print and --print-roles work without a cluster. With an identity, --print-roles
leaves out revocations that were made for another CA or cluster name.

Examples:
  kvctl restore /backups
  kvctl restore /backups --key user/7 --replace
  kvctl restore /backups --prefix user/ --replace --dry-run
  kvctl restore /backups --at 2026-12-18T16:00Z --prefix user/ --to rescued/user/`,
    )
    .action(runRestore);
}

/**
 * Parses `--at`, as an ISO 8601 time or in the compact form of file names. A time in whole seconds
 * includes all of that second, because file names are no more precise.
 */
export function parseSnapshotTime(text: string): number {
  const isoText = text.replace(/^(\d{4})(\d\d)(\d\dT\d\d)(\d\d)(\d\dZ)$/, '$1-$2-$3:$4:$5');
  // `new Date(day)` below catches days such as February 30, which `Date.parse` accepts.
  const [, day, seconds] = ISO_TIME.exec(isoText) ?? [];
  const atMs = Date.parse(isoText);
  if (day === undefined || Number.isNaN(atMs) || !new Date(day).toISOString().startsWith(day)) {
    throw new InvalidArgumentError('Specify a time with a time zone, such as 2026-12-18T16:00Z.');
  }
  const isWholeSecond = seconds !== undefined && !seconds.includes('.');
  return isWholeSecond ? atMs + LAST_MS_OF_SECOND : atMs;
}

async function runRestore(path: string, options: RestoreOptions, command: Command): Promise<void> {
  if (options.replace && (options.prefix?.includes('') || options.to === '')) {
    throw usageError(
      '--replace with an empty --prefix or --to could delete keys across the whole cluster',
      'Check for an unset shell variable. To replace everything that was backed up, omit both options.',
    );
  }
  if (options.key !== undefined && [...options.key, options.to].includes(''))
    throw usageError('a key must not be empty', 'Check for an unset shell variable.');
  const both = options.rewind?.find((name) => options.keepPosition?.includes(name));
  if (both !== undefined)
    throw usageError(
      `the consumer ${JSON.stringify(both)} is in both --rewind and --keep-position`,
    );
  const stats = path === '-' ? undefined : await stat(path);
  if (stats?.isDirectory() !== true) {
    if (options.list || options.at !== undefined) throw usageError('--list and --at need a folder');
    // Anything but a regular file, such as standard input, is read as a pipe.
    const isRegularFile = stats?.isFile() === true;
    return withSingleFile(path, isRegularFile, (file) => runOnChain([file], options, command));
  }
  const folder = openDiskFolder(path);
  if (options.list) return printBackupList(outputFormatOf(command), folder);
  if (options.check && options.at === undefined) {
    // An orphan is an incremental backup whose base has been deleted because of its age.
    const { chains, orphans } = await openAllChains(folder);
    return checkAndPrintChains(outputFormatOf(command), chains, orphans);
  }
  return runOnChain(await openChainAt(folder, options.at), options, command, folder);
}

/** Checks, prints or restores the chain, depending on the options. */
async function runOnChain(
  chain: BackupChain,
  options: RestoreOptions,
  command: Command,
  folder?: BackupFolder,
): Promise<void> {
  // Keys are handled as Latin-1 strings, which have one character per byte.
  const toLatin1Key = (text: string) => toLatin1(keyArgument(text, options.keyHex));
  const prefixes = options.prefix && parsePrefixList(options).map((prefix) => toLatin1(prefix));
  const to = options.to && toLatin1Key(options.to);
  const keys = options.key?.map(toLatin1Key);
  const selection = {
    ...(keys ? selectKeys(chain, keys, to) : selectPrefixes(chain, prefixes, to)),
    folder,
  };
  if (options.check) {
    await checkAndPrintChains(outputFormatOf(command), [chain]);
  } else if (options.printRoles) {
    // Reading the chain to its end verifies it, and loads its roles and revocations.
    await checkChain(chain);
    const saved = await findSavedAccess(chain, folder, note);
    if (saved === undefined) {
      throw notFoundError(
        'this backup has no roles and revocations',
        'Only backups made by 0.6.0 or later, with an identity and without --prefix, include them.',
      );
    }
    const { cluster } = (chain.at(-1) as BackupFile).header;
    // With a TLS identity, leave out the revocations that were made for another cluster or
    // certificate authority.
    const target = resolveSettings(command).identity?.identity;
    const { access } = dropForeignRevocations(saved, cluster, target, note);
    if (target === undefined && saved.revoked.size > 0)
      note(
        `warning: the revocations are for the certificates of cluster ${cluster}. To leave them out for a cluster with another CA, pass that cluster's --identity.`,
      );
    await writeData(`${JSON.stringify(accessToJson(access))}\n`);
  } else if (options.print) {
    await checkChain(chain);
    for await (const lines of readSelectedLines(selection))
      await writeData(lines.map(formatBackupLine).join(''));
  } else {
    const settings = resolveSettings(command);
    await withBackupContext(settings, (run) =>
      restoreToCluster(run, selection, options, settings, outputFormatOf(command)),
    );
  }
}

/**
 * Checks for conflicts, restores roles and revocations, and then restores the keys. With
 * `--dry-run`, it prints the changes instead.
 */
async function restoreToCluster(
  { kv, time, signal }: BackupContext,
  selection: RestoreSelection,
  options: RestoreOptions,
  settings: Settings,
  format: OutputFormat,
): Promise<void> {
  const { at, cluster, prefix } = (selection.chain.at(-1) as BackupFile).header;
  const verb = options.dryRun ? 'would restore' : 'restoring';
  note(`${verb} ${at} of cluster ${cluster} into cluster ${kv.cluster().name}`);
  let progress = new Progress({ verb: 'checked', items: 'keys' });
  const job: RestoreJob = {
    ...selection,
    kv,
    onConflict: options.replace ? 'replace' : options.missing ? 'keep' : 'refuse',
    consumers: new Map([
      ...(options.rewind ?? []).map((name) => [name, 'rewind'] as const),
      ...(options.keepPosition ?? []).map((name) => [name, 'keep'] as const),
    ]),
    time,
    giveUpMs: options.giveUp,
    onKeys(keys) {
      signal.throwIfAborted();
      if (keys !== undefined) progress.update(keys);
    },
  };
  // A read-only pass that counts the keys. It throws on damaged files, and on conflicts that no
  // option resolves.
  const plan = await checkRestore(job).finally(() => progress.stop());
  const keyCount = plan.keys;
  // "Access" means the roles and certificate revocations. They are restored only if neither the
  // backup (`prefix`) nor the options select a subset of the keys.
  const isWholeCluster = prefix === '' && !options.prefix?.[0] && !options.key && !options.to;
  const includesAccess = isWholeCluster && options.roles;
  const access = includesAccess
    ? await restoreAccess(job, settings, options.dryRun === true)
    : resultWithoutRevocations('skipped');
  const tally = new RestoreTally();
  // Restoring the roles may have written to the cluster, so a later failure must not be reported as
  // having had no effect.
  tally.hasUncountedWrites = includesAccess && mayRestoreAccess(settings);
  if (options.dryRun) {
    const preview = new Preview(format);
    for await (const changes of previewRestore(job, tally)) await preview.add(changes);
    await preview.end();
  } else {
    progress = new Progress({ verb: 'restored', items: 'keys', total: keyCount });
    await restoreKeys(job, tally, plan)
      .finally(() => progress.stop())
      .catch((error: unknown) => Promise.reject(toPartialRestoreError(error, tally)));
    await printCounts(format, at, keyCount, tally, access);
  }
  if (keyCount === 0) note('warning: the backup has no keys. Check that it is the right backup.');
  else if (options.missing) noteUnrestoredKeys(tally, options);
  if (options.missing && plan.streams && tally.notRestored.count > 0) note(STREAM_ADVICE);
}

function printCounts(
  format: OutputFormat,
  at: string,
  keys: number,
  { counts }: RestoreTally,
  access: AccessRestoreResult,
) {
  // `performance.now()` counts from the start of the process.
  const durationMs = Math.round(performance.now());
  const countTexts = Object.entries(counts)
    .filter(([result, count]) => count > 0 || result === 'written' || result === 'deleted')
    .map(([result, count]) => `${formatCount(count)} ${result}`);
  const text = `${formatItems(keys, 'key')} in ${formatDuration(durationMs)}: ${countTexts.join(', ')}`;
  return printView(format, { at, keys, ...counts, durationMs, ...access }, `${text}\n`);
}

/**
 * Explains what `--missing` has left unchanged, because the user may have expected more to be
 * restored.
 */
function noteUnrestoredKeys(
  { counts, notRestored }: RestoreTally,
  { dryRun }: RestoreOptions,
): void {
  if (!dryRun && counts.written === 0)
    note('Keys that were deleted before this snapshot are in an earlier one: see --list and --at.');
  if (notRestored.count > 0)
    note(
      `warning: the cluster keeps a different value for ${notRestored.text}. To roll a key back, restore it with --key KEY --replace. Without --key, --replace also deletes the keys that the backup lacks.`,
    );
}

/**
 * Prints the progress so far, and converts an error to one that describes the whole restore. The
 * error of a single write may say that it had no effect, although other writes did.
 */
export function toPartialRestoreError(
  error: unknown,
  { counts, hasUncountedWrites }: RestoreTally,
): unknown {
  note(`Before it stopped: ${formatWriteCounts(counts)}.`);
  const mayHaveWritten = hasUncountedWrites || counts.written + counts.deleted > 0;
  if (!(error instanceof KvError)) return markIfPartial(error, mayHaveWritten);
  const next = error.retryable ? 'run the same command again' : 'fix the cause, then run it again';
  const advice = `${error.advice} The restore is incomplete: ${next}.`;
  const outcome = mayHaveWritten ? 'unknown' : 'none';
  return new KvError(error.code, error.message, { outcome, advice, cause: error });
}
