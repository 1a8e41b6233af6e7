// `kvctl backup` saves a consistent snapshot of the cluster to a folder or to standard output. This
// file handles options, throttling and output; backup-run.ts does the work. A chain is a full
// backup plus the incremental backups that build on it.

import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { Option, type Command } from 'commander';
import { KvError } from '../../../src/core/errors.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { EXIT, usageError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { bytesToJson } from '../../output/byte-text.js';
import { formatBytes, formatCount, formatDuration, formatItems } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { fetchWelcome, withMembers } from '../../admin/node-reports.js';
import { note, printView, writeData, type OutputFormat } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import {
  durationArgument,
  keyHexOption,
  outputFormatOf,
  resolveSettings,
  type Settings,
} from '../../options/settings.js';
import {
  warnOfEmptyPrefixes,
  parsePrefixList,
  type PrefixListFlags,
} from '../../options/prefixes.js';
import { ListOption } from '../../options/repetition.js';
import { lockBackupFolder } from './backup-lock.js';
import { backUp, backUpToPipe, type SavedBackup, type BackupSource } from './backup-run.js';
import { removeOldChains } from './chain.js';
import { MAX_HEADER_BYTES, type BackupHeader } from './file-format.js';
import { openDiskFolder, type BackupFolder } from './folder.js';
import { checkLatestBackup } from './inspect.js';
import { giveUpOption, withBackupContext, type BackupContext } from './backup-context.js';
import { BackupThrottle } from './backup-throttle.js';
import { retry } from './retry.js';
import { hashCaKeys } from './revocation-scope.js';
import { fetchAccess, formatAccessCounts } from './saved-access.js';

interface BackupOptions extends PrefixListFlags {
  readonly full?: true;
  readonly fullEvery?: number;
  readonly keep?: number;
  readonly fast?: true;
  /** How long to keep retrying, in milliseconds. */
  readonly giveUp: number;
  /** The maximum age of the latest backup, in milliseconds. */
  readonly checkLatest?: number;
}

/** All files of a chain are read at once, so their number must be bounded. */
const DEFAULT_FULL_EVERY = 30;
const MAX_FULL_EVERY = 200;
/** Leaves room for the other fields of a file's header. */
const MAX_PREFIX_LIST_BYTES = MAX_HEADER_BYTES - 4 * 1024;
const EXPORT_ADVICE = 'If the nodes run but cannot write, save the keys with `kvctl export FILE`.';

export function backupCommand(): Command {
  return new KvCommand('backup', 'take a consistent backup of a running cluster')
    .argument('<folder>', 'backup folder, or - to write a full backup to standard output')
    .addOption(new ListOption('--prefix <prefix>', 'back up only keys with this prefix'))
    .addOption(keyHexOption())
    .option('--full', 'take a full backup, starting a new chain')
    .count(
      '--full-every <count>',
      `make every Nth backup a full backup (default: ${DEFAULT_FULL_EVERY})`,
      1,
      MAX_FULL_EVERY,
    )
    .count(
      '--keep <count>',
      'keep this many intact full backups and their incremental backups; delete older ones',
      1,
      100_000,
    )
    .option(
      '--fast',
      'run at full speed, instead of pausing half of the time while the cluster is busy',
    )
    .addOption(giveUpOption())
    .addOption(
      new Option(
        '--check-latest <age>',
        'only check the latest backup; exit with 1 if it is older than this or damaged',
      )
        .argParser(durationArgument)
        .conflicts(['prefix', 'full', 'fullEvery', 'keep', 'fast']),
    )
    .details(
      `
The first backup in a folder is a full backup, and later ones are incremental. An unfinished file
has the suffix .part. To resume an interrupted backup, run the same command again.

With TLS, a backup requires the reader role. It includes roles and revocations unless you pass
--prefix.

Examples:
  kvctl backup /backups --full-every 7 --keep 4
  kvctl backup /backups --check-latest 26h
  kvctl backup - --prefix user/ | gzip > users.jsonl.gz`,
    )
    .action(runBackup);
}

async function runBackup(path: string, options: BackupOptions, command: Command): Promise<void> {
  if (path === '-' && (options.keep ?? options.fullEvery ?? options.checkLatest) !== undefined) {
    throw usageError('--keep, --full-every and --check-latest need a folder');
  }
  const folder = openDiskFolder(path);
  if (options.checkLatest !== undefined)
    return checkLatestBackup(outputFormatOf(command), folder, options.checkLatest);
  const prefixes = parsePrefixList(options);
  const prefix = toHeaderPrefix(prefixes);
  const settings = resolveSettings(command);
  return withBackupContext(settings, async (context) => {
    await warnOfEmptyPrefixes(context.kv, prefixes);
    if (path !== '-') await mkdir(path, { recursive: true, mode: 0o700 });
    await using _ = path === '-' ? undefined : await lockBackupFolder(path);
    const progress = new Progress({ verb: 'backed up', items: 'keys' });
    const backupEnded = new AbortController();
    let saved: SavedBackup;
    try {
      // With --fast, the throttle monitors no nodes, and therefore never pauses.
      const monitoredNodeIds = options.fast ? [] : idsOf(context.kv.cluster().members);
      const throttle = new BackupThrottle(
        monitoredNodeIds.length,
        context.connection,
        backupEnded.signal,
      );
      // Connects to each member, and polls its load until the backup ends.
      const monitorLoad = async () =>
        withMembers(settings, await fetchWelcome(settings), monitoredNodeIds, (_member, node) =>
          throttle.monitor(node),
        );
      // If the nodes' load cannot be queried, the backup stays throttled.
      if (!options.fast) monitorLoad().catch(() => {});
      const source = createBackupSource(context, prefix, options, settings, progress, throttle);
      if (path === '-') return await backUpToStdout(source);
      const fullEvery = options.full ? 1 : (options.fullEvery ?? DEFAULT_FULL_EVERY);
      saved = await backUp({ ...source, folder, fullEvery });
    } finally {
      backupEnded.abort();
      progress.stop();
    }
    const removed = options.keep === undefined ? [] : await keepChains(folder, options.keep);
    for (const name of removed) note(`removed ${name}`);
    return printSaved(outputFormatOf(command), path, saved, removed);
  });
}

function toHeaderPrefix(prefixes: readonly Uint8Array[]): BackupHeader['prefix'] {
  const list = prefixes.map(bytesToJson);
  const bytes = Buffer.byteLength(JSON.stringify(list));
  if (bytes > MAX_PREFIX_LIST_BYTES)
    throw usageError(
      `--prefix: the prefixes take ${formatCount(bytes)} bytes as JSON, and the limit is ${formatCount(MAX_PREFIX_LIST_BYTES)}`,
      'Nothing was done. Use shorter prefixes that cover them, or several backup folders.',
    );
  return list.length > 1 ? list : (list[0] ?? '');
}

/** Applies `--keep`, which first verifies the chains that stay. */
async function keepChains(folder: BackupFolder, keep: number): Promise<string[]> {
  using progress = new Progress({ verb: 'checked', items: 'keys of the backups to keep' });
  return await removeOldChains(
    folder,
    keep,
    (line) => progress.note(line),
    (keys) => progress.update(keys),
  );
}

/** Builds the callbacks through which the backup reads the cluster and reports progress. */
function createBackupSource(
  { kv, connection, signal, time }: BackupContext,
  prefix: BackupHeader['prefix'],
  options: BackupOptions,
  settings: Settings,
  progress: Progress,
  throttle: BackupThrottle,
): BackupSource {
  const { name: cluster, identity } = kv.cluster();
  return {
    origin: { cluster, identity, prefix },
    note: (line) => progress.note(line),
    async fetchAccess() {
      // Roles and revocations are saved only with TLS, and only in a whole-cluster backup.
      if (settings.identity === undefined || prefix !== '') return undefined;
      const access = await retry({ time, giveUpMs: options.giveUp }, () =>
        fetchAccess(kv, (line) => progress.note(line)),
      );
      if (access !== undefined)
        progress.note(`saving ${formatAccessCounts(access.roles.size, access.revoked.size)}`);
      // `cas` identifies the certificate authorities that the revocations apply to.
      return access && { ...access, cas: hashCaKeys(settings.identity.identity) };
    },
    async takeSnapshot() {
      const { holdSnapshot } = await import('../../../src/client/keys/bulk/snapshot.js');
      // The replicas keep the cluster's state as of `snapshotMs` readable until it is released.
      const snapshot = await holdSnapshot(connection, {
        timeoutMs: settings.timeoutMs,
        retryForMs: options.giveUp,
        signal,
        // Fetching the next page early adds load, so it is done only in an idle cluster.
        mayReadAhead: () => throttle.isClusterIdle,
        onFirstRetry: ({ code, message }) => {
          progress.note(`${message}; trying again`);
          if (code === 'NO_QUORUM') progress.note(EXPORT_ADVICE);
        },
      }).catch((error: unknown) => {
        if (!(error instanceof KvError && error.code === 'NO_QUORUM')) throw error;
        throw Object.assign(error, { advice: `Run \`kvctl doctor\`. ${EXPORT_ADVICE}` });
      });
      const { holders, snapshotMs } = snapshot;
      // Formats the nodes as "a, b and c".
      const holderNames = holders.join(', ').replace(/, (?=[^,]*$)/, ' and ');
      progress.note(
        `${holderNames} ${holders.length === 1 ? 'holds' : 'hold'} a snapshot taken at ${formatIsoTime(snapshotMs)}`,
      );
      return snapshot;
    },
    // `onKeys` reports the keys that are written, and `onChecked` those that are then verified.
    onChecked(keys) {
      progress.switchTo('checked', performance.now());
      progress.update(keys);
    },
    async onKeys(keys) {
      progress.switchTo('backed up', performance.now());
      signal.throwIfAborted();
      progress.update(keys);
      await throttle.pauseIfBusy();
    },
  };
}

async function backUpToStdout(source: BackupSource): Promise<void> {
  // Other commands treat a closed pipe as success. Here it means that the backup is truncated.
  process.stdout.prependListener('error', ({ message }: Error) => {
    note(`error: the backup is incomplete: ${message}`);
    process.exit(EXIT.error);
  });
  const { keys } = await backUpToPipe(source, writeData);
  source.note(`${formatItems(keys, 'key')} in ${formatDuration(performance.now())}`);
}

async function printSaved(
  format: OutputFormat,
  path: string,
  saved: SavedBackup,
  removed: readonly string[],
): Promise<void> {
  const { name, header, keys, changed, deleted } = saved;
  const { kind, at } = header;
  const file = join(path, name);
  const bytes = await openDiskFolder(path).readSize(name);
  // `performance.now()` counts from the start of this process.
  const durationMs = Math.round(performance.now());
  const countsText =
    kind === 'full'
      ? `${formatItems(keys, 'key')},`
      : `${formatItems(changed, 'key')} changed, ${formatCount(deleted)} deleted, of ${formatCount(keys)};`;
  const text = `${file}  ${countsText} ${formatBytes(bytes)} in ${formatDuration(durationMs)}`;
  const hasAccess = saved.access !== undefined;
  const view = { file, kind, at, keys, changed, deleted, bytes, durationMs, removed, hasAccess };
  await printView(format, view, `${text}\n`);
}
