// Tests the steps of a restore on one simulated node. A restore counts each key as `written`,
// `deleted`, `unchanged`, `kept` (the cluster's differing key stays) or `expired`. If it fails, its
// outcome is `none` if it has certainly changed nothing, and otherwise `unknown`.

import { expect, test, vi } from 'vitest';
import {
  previewRestore,
  checkRestore,
  restoreKeys,
} from '../../../cli/commands/backup/restore-run.js';
import { RestoreTally, type RestoreJob } from '../../../cli/commands/backup/restore-job.js';
import { interruptedError } from '../../../cli/process/interruption.js';
import { toPartialRestoreError } from '../../../cli/commands/backup/restore.js';
import { selectKeys } from '../../../cli/commands/backup/selection.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { toLatin1 } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import { collect } from '../../support/set-access.js';
import { contentsOf, buildRestoreJob, onQuietCluster } from './quiet-cluster.js';
import { SimBackups } from './sim-backups.js';

const TTL_MS = 60_000;

/** Backs up the key `a`, which expires, and `b`. Then deletes `a`. */
function withBackup(play: (job: RestoreJob, kv: Kv<string>, expiresAtMs: number) => Promise<void>) {
  return onQuietCluster({ nodes: 1 }, async (sim, kv) => {
    const expiresAtMs = sim.wallMs + TTL_MS;
    await kv.put('a', 'old', { expiresAtMs });
    await kv.put('b', 'old');
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    await kv.delete('a');
    await play(buildRestoreJob(kv, backups.chain, {}), kv, expiresAtMs);
  });
}

async function countResults(job: RestoreJob): Promise<RestoreTally['counts']> {
  const tally = new RestoreTally();
  await restoreKeys(job, tally);
  return tally.counts;
}

test('a restore counts a refused put as expired only if its value is about to expire', () =>
  withBackup(async (job, kv, expiresAtMs) => {
    const restoreAt = (wallMs: number) =>
      countResults({
        ...job,
        time: { nowMs: () => 0, wallMs: () => wallMs, pause: async () => {} },
      });
    expect(await restoreAt(expiresAtMs)).toMatchObject({ expired: 1, written: 0 });
    const put = vi.spyOn(job.kv, 'put').mockRejectedValue(new KvError('INVALID_ARGUMENT', 'bad'));
    // A value is about to expire within three times the maximum clock drift.
    const nearMs = expiresAtMs - 3 * kv.cluster().maxDriftMs;
    expect(await restoreAt(nearMs)).toMatchObject({ expired: 1, unchanged: 1 });
    await expect(restoreAt(nearMs - 1)).rejects.toThrow('bad');
    put.mockRejectedValue(new KvError('NOT_SUPPORTED', 'other'));
    await expect(restoreAt(nearMs)).rejects.toThrow('other');
  }));

test('a restore of missing keys keeps a key that is written after the scan', () =>
  withBackup(async (job, kv) => {
    const cas = job.kv.cas.bind(job.kv);
    job.kv.cas = (...given) => kv.put('a', 'new').then(() => cas(...given));
    expect(await countResults({ ...job, onConflict: 'keep' })).toMatchObject({
      kept: 1,
      written: 0,
    });
    expect(await kv.get('a')).toBe('new');
  }));

test('a preview lists a key that differs only in its expiry, and changes nothing', () =>
  withBackup(async (job, kv) => {
    await kv.put('b', 'old', { ttlMs: TTL_MS });
    await kv.put('c', 'new');
    const onKeys = vi.fn<RestoreJob['onKeys']>();
    const changes = await collect(
      previewRestore({ ...job, onConflict: 'replace', onKeys }, new RestoreTally()),
    );
    expect(changes.flat().map((change) => Object.values(change))).toEqual(
      ['create', 'overwrite', 'delete'].map((kind) => expect.arrayContaining([kind])),
    );
    // Progress counts the two keys of the backup.
    expect(onKeys).toHaveBeenLastCalledWith(2);
    expect(await contentsOf(kv)).toEqual({ b: 'old', c: 'new' });
  }));

test('keys and values that the cluster would refuse are found before the first write', () =>
  withBackup(async (job, kv) => {
    const cluster = kv.cluster();
    // Checks a restore of the key `a`, whose value has 3 bytes, under the name `to`. Returns the
    // number of keys.
    const check = (to: string, maxValueBytes = 3) => {
      job.kv.cluster = () => ({
        ...cluster,
        limits: { ...cluster.limits, maxKeyBytes: 20, maxValueBytes },
      });
      return checkRestore({ ...job, ...selectKeys(job.chain, ['a'], to), onConflict: 'keep' });
    };
    expect(await check('k'.repeat(20))).toMatchObject({ keys: 1 });
    for (const to of ['', 'k'.repeat(21)]) await expect(check(to)).rejects.toThrow('1 to 20 bytes');
    await expect(check(toLatin1(reservedKey('x')))).rejects.toThrow('reserved for internal use');
    await expect(check('k', 2)).rejects.toThrow('a value of 3 bytes');
    expect(() => selectKeys(job.chain, ['a', 'b'], 'c')).toThrow('more than one --key');
  }));

test('a scan that keeps failing is resumed for as long as it makes progress', () =>
  withBackup(async (job, kv) => {
    await kv.putMany(['c', 'd', 'e'].map((key) => [key, '']));
    const scan = job.kv.scan.bind(job.kv);
    Object.assign(job.kv, {
      // Each scan yields one key, and then fails.
      async *scan(range: { gte: Uint8Array }) {
        const [first] = await collect(scan(range));
        if (first === undefined) return;
        yield first;
        throw new KvError('UNAVAILABLE', 'interrupted');
      },
    });
    expect(await countResults({ ...job, giveUpMs: 100 })).toMatchObject({ unchanged: 1, kept: 3 });
  }));

test.each([
  // A batch ends at 256 keys or at 1 MiB.
  { length: 300, bytes: 0, batchKeys: 256 },
  { length: 3, bytes: 512 * 1024, batchKeys: 2 },
])(
  'a restore compares $length keys with values of $bytes bytes in batches of $batchKeys',
  ({ length, bytes, batchKeys }) =>
    withBackup(async (job, kv) => {
      await kv.putMany(Array.from({ length }, (_, at) => [`${at}`, 'x'.repeat(bytes)]));
      const [first] = await collect(
        previewRestore({ ...job, onConflict: 'replace' }, new RestoreTally()),
      );
      expect(first).toHaveLength(batchKeys);
    }),
);

test.each([
  [0, 'none'],
  [1, 'unknown'],
])('a restore that is interrupted after %i writes has the outcome %s', (written, outcome) => {
  const tally = new RestoreTally();
  tally.counts.written = written;
  expect(toPartialRestoreError(interruptedError('stopped'), tally)).toMatchObject({ outcome });
});

test.each([
  ['is refused', 'none', new KvError('FORBIDDEN', 'no')],
  ['times out', 'unknown', new KvError('TIMED_OUT', 'late', { outcome: 'unknown' })],
  ['succeeds', 'unknown', undefined],
])('a forbidden restore whose first write %s has the outcome %s', (_, outcome, first) =>
  withBackup(async (job, kv) => {
    await kv.delete('b');
    const put = job.kv.put.bind(job.kv);
    vi.spyOn(job.kv, 'put')
      .mockRejectedValue(new KvError('FORBIDDEN', 'no'))
      .mockImplementationOnce(first ? () => Promise.reject(first) : put);
    const tally = new RestoreTally();
    const failure = await restoreKeys(job, tally).catch((error: unknown) =>
      toPartialRestoreError(error, tally),
    );
    expect(failure).toMatchObject({
      code: 'FORBIDDEN',
      outcome,
      advice: expect.not.stringContaining('same command'),
    });
  }),
);
