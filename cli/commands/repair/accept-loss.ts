import { KvError } from '../../../src/core/errors.js';
import type { GivenUpRecord } from '../../../src/io/observations.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatItems } from '../../output/format.js';
import { withNode } from '../../admin/node-reports.js';
import { note, printRows, type Column } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import type { Settings } from '../../options/settings.js';

/** `copied` says whether an intact copy has replaced the record. If not, the key was removed. */
const COLUMNS: readonly Column<GivenUpRecord>[] = [
  { title: 'KEY', cell: ({ key }) => bytesToDisplay(key) },
  { title: 'NOW', cell: ({ copied }) => (copied ? 'a copy, which may be older' : 'absent') },
];

/**
 * Implements `kvctl repair --accept-loss`. One node gives up the corrupt records that it cannot
 * repair: it replaces each with an intact but possibly older copy, or removes the key. The affected
 * keys are printed.
 */
export function acceptLoss(node: string, endpoint: string, settings: Settings): Promise<void> {
  return withNode(endpoint, settings, async (client) => {
    const rows: GivenUpRecord[] = [];
    const progress = new Progress({ verb: 'discarded', items: 'records' });
    try {
      await client.acceptLoss((record) => {
        rows.push(record);
        progress.update(rows.length);
      });
      const { corruptKeys } = (await client.status()).repair;
      if (corruptKeys > 0) throw createStillDamagedError(node, corruptKeys);
    } catch (error) {
      if (rows.length === 0 || !(error instanceof KvError)) throw error;
      // Some records are already discarded, so the error must not say that nothing has changed.
      throw new KvError(
        error.code,
        `${error.message}; the damaged records of the printed keys were already discarded`,
        {
          outcome: 'unknown',
          advice: error.advice,
        },
      );
    } finally {
      progress.stop();
      // Print the keys even after a failure, because a second run would not list them again.
      await printRows(settings.output, COLUMNS, rows, ({ key, copied }) => ({
        key: bytesToJson(key),
        copied,
      }));
    }
    note(`${node} discarded ${formatItems(rows.length, 'damaged record')}.`);
  });
}

function createStillDamagedError(node: string, count: number): KvError {
  return new KvError('UNAVAILABLE', `${node} still has ${formatItems(count, 'damaged record')}`, {
    advice: 'Another replica may be slow: run the command again, or stop a node that hangs.',
  });
}
