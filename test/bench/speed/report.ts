import { formatCount, formatItems } from '../../../cli/output/format.js';
import { ratioChart } from './chart.js';
import { QUIET_CORES, sum } from './measured.js';
import { markdownTable } from './page.js';
import type { Row } from './rows.js';
import type { Figures, Result } from './turns.js';

const OWN_TITLES = [
  'Workload',
  'Keys',
  'Connections',
  'In flight',
  'Throughput (ops/s)',
  'p50 / p99 (ms)',
];
const COMPARISON_TITLES = [
  'Compared with',
  'Throughput (ops/s)',
  'p50 / p99 (ms)',
  'Ratio',
  'Range of ratios',
];

/** Returns a table with a line for each row and each compared store, followed by any caveats. */
export function resultsText(results: readonly Result[]): string {
  const isAlone = results.every(({ figures }) => figures.length === 1);
  const lines = pooled(results).flatMap(({ row, figures: [own, ...others] }) => {
    if (own === undefined) return [];
    const cells = [
      row.work,
      formatCount(own.keys),
      `${row.connections}`,
      `${row.inFlight}`,
      ...cellsOf(own),
    ];
    if (others.length === 0) return [cells];
    return others.map((other) => [...cells, other.store, ...cellsOf(other), ...ratios(own, other)]);
  });
  const listOf = (kind: 'notes' | 'doubts') =>
    results.flatMap(({ row, figures }) =>
      figures.flatMap(({ store, keys, [kind]: its }) => {
        const line = `${row.work}, ${formatItems(keys, 'key')}, ${formatItems(row.connections, 'connection')}, ${row.inFlight} in flight`;
        return its.map((text) => `- ${store} (${line}): ${text}`);
      }),
    );
  const doubts = listOf('doubts');
  const foreign = results.flatMap(({ figures }) => figures.map((each) => each.foreignCores));
  const disturbed = foreign.filter((cores) => cores > QUIET_CORES);
  if (disturbed.length > 0) {
    const most = Math.max(...disturbed).toFixed(1);
    doubts.push(
      `- The machine was not idle for ${disturbed.length} of ${foreign.length} rates: other programs used up to ${most} cores.`,
    );
  }
  const verdict = '- No operation failed, and the machine was otherwise idle.';
  const table = markdownTable(isAlone ? OWN_TITLES : [...OWN_TITLES, ...COMPARISON_TITLES], lines);
  return `${table}\n\n${[...listOf('notes'), ...(doubts.length === 0 ? [verdict] : doubts)].join('\n')}`;
}

export function resultsChart(results: readonly Result[], rival: string): string {
  const bars = pooled(results).flatMap(({ row, figures: [own, ...others] }) => {
    const other = others.find(({ store }) => store === rival);
    if (own === undefined || other === undefined) return [];
    const label = `${row.work.replaceAll('`', '')}${row.inFlight === 1 ? ', alone' : ''}`;
    const note =
      row.connections > 1 ? `${row.connections} clients` : `${formatCount(own.keys)} keys`;
    return { label, note, ratio: own.perSecond / other.perSecond };
  });
  return ratioChart(`Operations per second: Quorate divided by ${rival}`, bars);
}

/** etcd does the same work for `QUORUM` and `LINEARIZABLE`. Such rows get the mean of its rates. */
function pooled(results: readonly Result[]): Result[] {
  const pool = (row: Row, its: Figures): Figures => {
    const rates = results.flatMap((other) =>
      other.figures.filter((one) => workOf(other.row, one) === workOf(row, its)),
    );
    const mean = (rateOf: (one: Figures) => number) => sum(rates.map(rateOf)) / rates.length;
    return {
      ...its,
      isApproximate: rates.some((one) => one.isApproximate),
      perSecond: mean((one) => one.perSecond),
      perSecondOfTurns: its.perSecondOfTurns.map((_, at) =>
        mean((one) => one.perSecondOfTurns[at] ?? 0),
      ),
    };
  };
  return results.map(({ row, figures }) => ({
    row,
    figures: figures.map((its) => (its.store === 'etcd' ? pool(row, its) : its)),
  }));
}

function workOf(row: Row, its: Figures): string {
  const { operation, rangeKeys, level, connections, inFlight, syncDelayMs } = row;
  return [
    operation,
    rangeKeys,
    level === 'ONE',
    connections,
    inFlight,
    syncDelayMs,
    its.store,
    its.keys,
  ].join();
}

function cellsOf({ perSecond, isApproximate, p50Ms, p99Ms }: Figures): string[] {
  const rate = `${isApproximate ? '≈ ' : ''}${formatCount(perSecond)}`;
  return [rate, `${formatShort(p50Ms)} / ${formatShort(p99Ms)}`];
}

function ratios(own: Figures, other: Figures): string[] {
  const ratio = own.perSecond / other.perSecond;
  const ofTurns = own.perSecondOfTurns.map((rate, at) => rate / (other.perSecondOfTurns[at] ?? 0));
  return [
    formatRatio(ratio),
    ofTurns.length > 1
      ? `${formatShort(Math.min(...ofTurns))} to ${formatShort(Math.max(...ofTurns))}`
      : '',
  ];
}

/** A ratio below 1 is bold. */
export function formatRatio(ratio: number): string {
  return ratio < 1 ? `**${formatShort(ratio)}**` : formatShort(ratio);
}

export function formatShort(number: number): string {
  return number.toFixed(number < 2 ? 2 : number < 20 ? 1 : 0);
}
