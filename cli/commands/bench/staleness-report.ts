// `kvctl bench --staleness` reports how often a read returns an outdated value, for each pair of
// write and read consistency levels and at several delays after the write.

import { sum } from '../../../src/observe/histogram.js';
import { unavailableError, usageError } from '../../output/failure.js';
import { formatCount, formatItems, formatMs } from '../../output/format.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { numberColumn, note, printView, renderTable, type Column } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import type { Latency, LevelPair } from '../../admin/view-types.js';
import { DELAYS_MS, StalenessProbe } from '../../admin/staleness.js';

const COLUMNS: readonly Column<LevelPair>[] = [
  { title: 'WRITE', cell: ({ write }) => write },
  { title: 'READ', cell: ({ read }) => read },
  numberColumn('PUT P50', ({ writeLatency }) => formatQuantile(writeLatency, 'p50Ms')),
  numberColumn('P99', ({ writeLatency }) => formatQuantile(writeLatency, 'p99Ms')),
  numberColumn('GET P50', ({ readLatency }) => formatQuantile(readLatency, 'p50Ms')),
  numberColumn('P99', ({ readLatency }) => formatQuantile(readLatency, 'p99Ms')),
  // One column per delay between write and read. `after[index]` counts the reads at that delay.
  ...DELAYS_MS.map((ms, index) =>
    numberColumn<LevelPair>(ms === 0 ? 'STALE AT ONCE' : `+${ms} MS`, ({ after }) => {
      const { reads = 0, stale = 0 } = after[index] ?? {};
      return reads === 0 ? '-' : `${((100 * stale) / reads).toFixed(1)} %`;
    }),
  ),
  numberColumn('READS', ({ readLatency }) => formatCount(readLatency.count)),
  numberColumn('FAILED', ({ errors }) => formatCount(sum(Object.values(errors)))),
  // A read cannot be stale if the read and write quorums overlap.
  { title: 'MAY BE STALE', cell: ({ overlaps }) => (overlaps ? 'no' : 'yes') },
];

/**
 * Runs the measurement and prints the report. Ctrl-C ends it early, and still prints the report.
 */
export async function reportStaleness(
  settings: Settings,
  prefix: string,
  seconds: number,
): Promise<void> {
  if (settings.consistency !== undefined)
    throw usageError(
      '--staleness: cannot be combined with --consistency, because it tries all levels',
    );
  // The probe repeatedly writes one key per pair of levels, and reads it back through a random
  // replica.
  const probe = new StalenessProbe(settings, await fetchClusterStatus(settings), prefix, seconds);
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => probe.stop());
  note(`measuring for ${seconds} s`);
  await probe.run();
  const result = probe.result();
  await printView(settings.output, result, renderTable(COLUMNS, result.pairs));
  if (result.keysLeft > 0)
    note(
      `${formatItems(result.keysLeft, 'key')} could not be deleted, and will expire in a minute`,
    );
  if (result.pairs.every(({ readLatency }) => readLatency.count === 0))
    throw unavailableError('no read succeeded', 'Run kvctl doctor.');
}

function formatQuantile(latency: Latency, quantile: 'p50Ms' | 'p99Ms'): string {
  return latency.count === 0 ? '-' : formatMs(latency[quantile]);
}
