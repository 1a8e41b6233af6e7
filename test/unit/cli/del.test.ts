// The outcome of an error is `none` if nothing was deleted, and `unknown` if something may have
// been.

import { expect, test } from 'vitest';
import { deleteByPrefix } from '../../../cli/commands/keys/del.js';
import { KvError } from '../../../src/core/errors.js';

type Cluster = Parameters<typeof deleteByPrefix>[0];

const DONE = { ok: true, type: 'delete', written: {} };
const failed = (outcome: 'none' | 'unknown') => ({
  ok: false,
  error: new KvError('NO_QUORUM', 'too few replicas', { outcome }),
});

/**
 * Deletes 2,500 keys of a fake cluster, in batches of 1,000. `resultOf` returns the result of each
 * delete, given its index.
 */
function deleteWith(resultOf: (at: number) => unknown, signal = new AbortController().signal) {
  let sent = 0;
  const kv = {
    async *scan() {
      for (let at = 0; at < 2_500; at++) yield { key: Buffer.from(`k/${at}`) };
    },
    batch: async (operations: unknown[]) => operations.map(() => resultOf(sent++)),
  };
  return deleteByPrefix(kv as unknown as Cluster, [Buffer.from('k/')], signal);
}

test('del --prefix completes its batch after a signal, and says how many keys it has deleted', async () => {
  const stop = new AbortController();
  const resultOf = (at: number) => {
    if (at === 1_200) stop.abort('SIGINT');
    return DONE;
  };
  await expect(deleteWith(resultOf, stop.signal)).rejects.toMatchObject({
    exitCode: 130, // 128 plus the number of SIGINT, as in a shell.
    outcome: 'unknown',
    message: 'SIGINT: 2,000 keys deleted',
  });
});

test.each([
  [
    // The second batch is completed, and the third is not sent.
    'one of many deletes fails',
    (at: number) => (at === 1_200 ? failed('none') : DONE),
    '1,999 keys deleted, then: ',
    'unknown',
  ],
  [
    'all deletes fail, and one may have taken effect',
    (at: number) => failed(at === 7 ? 'unknown' : 'none'),
    '0 keys deleted, then: ',
    'unknown',
  ],
  ['all deletes fail without effect', () => failed('none'), '', 'none'],
])('if %s, del --prefix reports what it may have deleted', async (_, resultOf, done, outcome) => {
  await expect(deleteWith(resultOf)).rejects.toMatchObject({
    message: `${done}too few replicas`,
    outcome,
  });
});
