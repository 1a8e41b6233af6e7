// An error of kvctl has the outcome `none` if the whole command had no effect. If any earlier step
// may have written something, the outcome must be `unknown`.

import { readFile } from 'node:fs/promises';
import { expect, test, vi } from 'vitest';
import { ChangeClient } from '../../../cli/admin/change-client.js';
import { retry } from '../../../cli/commands/backup/retry.js';
import { errorView, markIfPartial, usageError } from '../../../cli/output/failure.js';
import { failIfShadowed } from '../../../cli/output/written-view.js';
import { KvError, type Written } from '../../../src/index.js';

const diskFull = () => new KvError('DISK_FULL', 'full', { retryable: false });

test('every kind of error gets the outcome unknown if the command has written before it', async () => {
  const fileError: unknown = await readFile('').catch((error: unknown) => error);
  for (const error of [diskFull(), usageError('wrong'), fileError]) {
    const view = errorView(markIfPartial(error, /* mayHaveWritten */ false));
    expect(view.outcome).toBe('none');
    expect(errorView(markIfPartial(error, /* mayHaveWritten */ true))).toEqual({
      ...view,
      outcome: 'unknown',
    });
  }
});

test.each(['none', 'unknown'] as const)(
  'the error of a failed retry keeps the outcome %s of the earlier attempt',
  async (outcome) => {
    const errors = [new KvError('NO_QUORUM', 'too few', { outcome }), diskFull()];
    const policy = { time: { nowMs: () => 0, pause: async () => {} }, giveUpMs: 1 };
    const failure = retry(policy, () => Promise.reject(errors.shift()));
    await expect(failure).rejects.toMatchObject({ code: 'DISK_FULL', outcome });
  },
);

test('shadowed writes have the outcome none only if all were shadowed', () => {
  const [shadowed, stored] = [{ shadowedBy: {} }, {}] as [Written, Written];
  expect(() => failIfShadowed([shadowed])).toThrow(expect.objectContaining({ outcome: 'none' }));
  expect(() => failIfShadowed([shadowed, stored])).toThrow(
    expect.objectContaining({ outcome: 'unknown' }),
  );
});

test('a membership change that fails after declaring a node dead has the outcome unknown', async () => {
  const client = new ChangeClient({ endpoints: [], timeoutMs: 1, identity: undefined });
  // `again` means that the first request has only declared n3 dead. The second request then fails.
  vi.spyOn(client, 'begin')
    .mockResolvedValueOnce({ again: true } as never)
    .mockRejectedValueOnce(diskFull());
  vi.spyOn(client, 'waitUntilComplete').mockResolvedValue({} as never);
  const failure = client.execute({ kind: 'replication', replication: 3, absent: ['n3'] });
  await expect(failure).rejects.toMatchObject({ outcome: 'unknown' });
});
