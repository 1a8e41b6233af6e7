import type { GivenUpRecord } from '../../src/io/given-up.js';
import { EXIT } from '../exit-code.js';
import { CommandFailure } from '../failure.js';
import { bytesToDisplay, bytesToJson } from '../output/byte-text.js';
import { formatItems } from '../output/durations.js';
import { withNode } from '../output/node-reports.js';
import { note, printRows, type Column } from '../output/output.js';
import { startProgress } from '../output/progress.js';
import type { Settings } from '../settings.js';

const COLUMNS: readonly Column<GivenUpRecord>[] = [
  { title: 'KEY', cell: ({ key }) => bytesToDisplay(key) },
  { title: 'NOW', cell: ({ copied }) => (copied ? 'a copy, which may be older' : 'absent') },
];

/** `kvctl repair --accept-loss`: has one node give up its damaged records, and prints their keys. */
export function acceptLoss(node: string, endpoint: string, settings: Settings): Promise<void> {
  return withNode(endpoint, settings, async (client) => {
    const rows: GivenUpRecord[] = [];
    const progress = startProgress({ verb: 'given up', items: 'records', total: undefined });
    try {
      await client.acceptLoss((record) => {
        rows.push(record);
        progress.update(rows.length, rows.length);
      });
    } finally {
      progress.stop();
      // Also after a failure: a second run would not name these keys again.
      await printRows(settings.output ?? 'table', COLUMNS, rows, ({ key, copied }) => ({
        key: bytesToJson(key),
        copied,
      }));
    }
    note(`${node} has given up ${formatItems(rows.length, 'damaged record')}.`);
    const { corruptKeys } = (await client.status()).repair;
    if (corruptKeys === 0) return;
    throw new CommandFailure(
      EXIT.unavailable,
      'UNAVAILABLE',
      `${node} still has ${formatItems(corruptKeys, 'damaged record')}`,
      'Another replica may be slow: run the command again, or stop a node that hangs. A node of release 0.1.0 must be upgraded first.',
    );
  });
}
