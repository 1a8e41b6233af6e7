// Runs the restore Job's download with BusyBox, as in rclone's image. It needs no API server. A
// chain is a full backup and the incremental backups after it. The download must fetch one chain up
// to the requested time, plus the newest backup, which has the current revocations.
//
// Backups are taken daily at 03:00:00.5 UTC. The full ones are those of 1, 4 and 7 January.

import { execFileSync, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { cpSync, readdirSync, rmSync, symlinkSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, expect, test } from 'vitest';
import { parse } from 'yaml';
import { backUp } from '../../../cli/commands/backup/backup-run.js';
import { listBackupNames } from '../../../cli/commands/backup/chain.js';
import { openDiskFolder } from '../../../cli/commands/backup/folder.js';
import { kvctl } from '../../support/kvctl.js';
import { tempFolder } from '../../support/temp-folder.js';

const START_MS = Date.parse('2026-01-01T03:00:00.500Z');
const DAY_MS = 86_400_000;
/** Does not compress, so that a file is longer than what the script reads for its header. */
const FILLER = createHash('shake256', { outputLength: 300_000 }).digest();
const bin = tempFolder();
/** Three chains of three daily backups, from 1 to 9 January. */
const history = tempFolder();

/** Adds the backup of a day, which has changed one key and revoked one name. */
async function addBackup(
  path: string,
  day: number,
  { identity = 'a', hasAccess = true } = {},
): Promise<void> {
  const snapshotMs = START_MS + (day - 1) * DAY_MS;
  const version = { wallMs: snapshotMs, logical: 0, writerHi: 0, writerLo: 1 };
  const access = {
    roles: new Map(),
    revoked: new Map([[`day-${day}`, { state: 'dated', atMs: snapshotMs } as const]]),
  };
  await backUp({
    folder: openDiskFolder(path),
    fullEvery: 3,
    origin: { cluster: 'prod', identity, prefix: '' },
    note() {},
    async onKeys() {},
    fetchAccess: async () => (hasAccess ? access : undefined),
    takeSnapshot: async () => ({
      snapshotMs,
      holders: [],
      async release() {},
      async *scan() {
        yield [{ key: Buffer.from('k'), keyText: 'k', value: FILLER, version }];
      },
    }),
  });
}

beforeAll(async () => {
  execFileSync('busybox', ['--install', '-s', bin]);
  const rclone = execFileSync('sh', ['-c', 'command -v rclone'], { encoding: 'utf8' });
  symlinkSync(rclone.trim(), join(bin, 'rclone'));
  for (let day = 1; day <= 9; day++) await addBackup(history, day);
});

const dayOf = (name: string): number => Number(name.slice(6, 8));

/** Returns a copy of `history` that lacks the backups of these days. */
function bucketWithout(...days: number[]): string {
  const bucket = tempFolder();
  cpSync(history, bucket, { recursive: true });
  for (const name of readdirSync(bucket))
    if (days.includes(dayOf(name))) rmSync(join(bucket, name));
  return bucket;
}

/** Runs the download container of a Job with these `restore.args`. */
async function download(bucket: string, restoreArgs: readonly string[]) {
  const values =
    'image=quorate,restore.folder=first,restore.download=true,backup.upload.remote=s3:';
  const flags = ['--set', values, '--set-json', `restore.args=${JSON.stringify(restoreArgs)}`];
  const job = execFileSync(
    'helm',
    ['template', 'cluster/deploy/chart', '--show-only', 'templates/restore.yaml', ...flags],
    // Helm's time zone must not affect the result.
    { encoding: 'utf8', env: { ...process.env, TZ: 'Asia/Tokyo' } },
  );
  const [{ command, args }] = parse(job).spec.template.spec.initContainers;
  const folder = join(tempFolder(), 'first');
  const { status, stderr } = spawnSync(
    command[0],
    // Local folders replace the first two arguments, which are the source and the destination.
    [...command.slice(1), bucket, folder, ...args.slice(2)],
    {
      encoding: 'utf8',
      env: { PATH: bin, RCLONE_CONFIG: '/dev/null' },
    },
  );
  return {
    status,
    stderr,
    folder,
    days: (await listBackupNames(openDiskFolder(folder))).map(dayOf),
  };
}

/** The download must give kvctl the same snapshot and revocations as the whole bucket. */
async function expectDownload(bucket: string, args: string[], days: number[]): Promise<void> {
  const result = await download(bucket, args);
  expect(result, result.stderr).toMatchObject({ status: 0, days });
  for (const mode of ['--print', '--print-roles']) {
    const restoreFrom = async (path: string) => {
      const { code, stdout } = await kvctl(['restore', path, mode, ...args]);
      return { code, end: stdout.slice(-500) };
    };
    expect(await restoreFrom(result.folder)).toEqual({ ...(await restoreFrom(bucket)), code: 0 });
  }
}

test.each([
  [[], [7, 8, 9]],
  [['--at=2027-01-01T00:00Z'], [7, 8, 9]],
  [
    ['--at', '2026-01-03T12:00Z'],
    [1, 2, 3, 9],
  ],
  [['--at=20260104T030000Z'], [4, 9]],
  [['--at=2026-01-04T22:00:00-05:00'], [4, 5, 9]],
  // The backup of 4 January has this second in its name, but was taken later within it.
  [['--at=2026-01-04T03:00Z'], [1, 2, 3, 4, 9]],
  [['--at=2026-01-08T03:00:00.499Z'], [7, 8, 9]],
])('a restore with %j downloads the backups of the days %j', (args, days) =>
  expectDownload(history, args, days),
);

test('the missing full backup of an older chain fails neither a restore nor a check', async () => {
  const bucket = bucketWithout(1);
  await expectDownload(bucket, [], [7, 8, 9]);
  expect(await kvctl(['restore', bucket, '--check'])).toMatchObject({
    code: 0,
    stdout: expect.stringContaining('6 files intact'),
    stderr: expect.stringContaining('2 old incremental backups cannot be restored'),
  });
});

test('revocations come from the newest intact backup that has any', async () => {
  const bucket = bucketWithout();
  await addBackup(bucket, 10, { hasAccess: false });
  // Day 10 has no revocations and day 9 is damaged, so they must come from day 8.
  truncateSync(join(bucket, '20260109T030000Z-changes.jsonl.gz'), 1_000);
  await expectDownload(bucket, ['--at=2026-01-01T12:00Z'], [1, 8]);
});

test.each([
  [9, []],
  [8, []],
  [5, ['--at=2026-01-05T12:00Z']],
  [6, ['--at=2026-01-06T12:00Z']],
  [1, ['--at=2026-01-03T12:00Z']],
])(
  'without the backup of day %i, a restore with %j fails instead of using another snapshot',
  async (day, args) => {
    const { status, stderr, folder } = await download(bucketWithout(day), args);
    const failure =
      status === 0
        ? await kvctl(['restore', folder, '--print', ...args])
        : { code: status, stderr };
    expect(failure).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(`2026010${day}T\\S+ is missing`),
    });
  },
);

test('a folder with the backups of two clusters is refused', async () => {
  const [bucket, other] = [bucketWithout(), tempFolder()];
  await addBackup(other, 10, { identity: 'b' });
  cpSync(other, bucket, { recursive: true });
  expect(await download(bucket, [])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining('different clusters'),
  });
});

test('a time before the first backup downloads nothing', async () => {
  expect(await download(history, ['--at=2025-01-01T00:00Z'])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining('no complete backup up to 2025-01-01'),
    days: [],
  });
});

test('a restore with --list downloads every backup', async () => {
  expect((await download(history, ['--list'])).days).toHaveLength(9);
});
