// `kvctl repair --accept-loss` gives up damaged records. The outcome of its error is `none` if it
// has changed nothing, and otherwise `unknown`.

import { expect, onTestFinished, test } from 'vitest';
import { acceptLoss } from '../../../cli/commands/repair/accept-loss.js';
import type { Settings } from '../../../cli/options/settings.js';
import { KvError } from '../../../src/core/errors.js';
import { NO_REPAIRS, startFakeNode } from '../../support/fake-node.js';

test.each([
  [[], 'none'],
  [['key'], 'unknown'],
])(
  'if --accept-loss fails after giving up the keys %j, the outcome is %s',
  async (keys, outcome) => {
    const node = await startFakeNode({
      repairs: {
        ...NO_REPAIRS,
        async acceptLoss(onGivenUp) {
          for (const key of keys) onGivenUp({ key: Buffer.from(key), copied: false });
          throw new KvError('UNAVAILABLE', 'the node is stopping');
        },
      },
    });
    onTestFinished(() => node.server.close(0));
    const settings = { timeoutMs: 30_000, output: 'raw' } as Settings;
    await expect(acceptLoss('n1', node.endpoint, settings)).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      outcome,
    });
  },
);
