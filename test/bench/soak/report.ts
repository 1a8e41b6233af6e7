import { formatCount } from '../../../cli/output/format.js';
import { percentile } from '../percentiles.js';
import { lineChart, type Series } from '../speed/chart.js';
import { sum } from '../speed/measured.js';
import { VALUE_BYTES } from './ledger.js';
import type { NodeSample, Run, Sample } from './samples.js';

export const TITLE = 'Memory, disk and latency in a long run';
const NODES = ['n1', 'n2', 'n3 (restarted)'];
const CHARTED_KINDS = ['get', 'put', 'scan', 'transfer'];

export function rowOf(sample: Sample): string {
  const ofNodes = (field: keyof NodeSample) =>
    sample.nodes.map((node) => node[field]?.toFixed(0) ?? '-').join('/');
  const latencies = Object.entries(sample.p99Ms).map(([kind, ms]) => `${kind} ${ms.toFixed(0)}`);
  return [
    `minute ${sample.minute}: ${sample.rate} ops/s, ${sample.failed} failed, ${sample.busyCores} cores`,
    `MiB: memory ${ofNodes('memoryMiB')}, heap ${ofNodes('heapMiB')}, disk ${ofNodes('diskMiB')}, client heap ${sample.clientHeapMiB}`,
    `keys ${ofNodes('keys')}, tombstones ${ofNodes('tombstones')}, index capacity ${ofNodes('indexCapacity')}, files ${ofNodes('openFiles')}`,
    `p99, ms: ${latencies.join(', ')}`,
    ...sample.restarts.map(() => 'restart'),
  ].join(' | ');
}

export function chartOf({ settings, samples }: Run): string {
  const seriesOf = (label: string, pick: (sample: Sample) => number | undefined): Series => ({
    label,
    points: samples.flatMap((sample) => {
      const value = pick(sample);
      // The last sample waits for the last operations, which must not lengthen the axis.
      return value === undefined
        ? []
        : [[Math.min(sample.minute, settings.minutes), value] as const];
    }),
  });
  const ofNodes = (field: keyof NodeSample) =>
    NODES.map((label, at) => seriesOf(label, ({ nodes }) => nodes[at]?.[field]));
  const budget = seriesOf('budget', () => settings.memoryMiB);
  const latencies = CHARTED_KINDS.map((kind) => seriesOf(kind, ({ p99Ms }) => p99Ms[kind]));
  const panels = [
    { label: 'peak anonymous memory (MiB)', series: [...ofNodes('memoryMiB'), budget] },
    { label: 'disk (MiB)', series: ofNodes('diskMiB') },
    { label: 'p99 latency (ms)', series: latencies },
  ];
  const restartMinutes = samples.flatMap(({ restarts }) => restarts);
  return lineChart(TITLE, 'minutes (dashed lines: restarts of n3)', panels, restartMinutes);
}

export function summaryOf({ settings, samples, problems }: Run): string {
  const total = (pick: (sample: Sample) => number) => formatCount(sum(samples.map(pick)));
  const count = (kind: string) => total(({ succeeded }) => succeeded[kind] ?? 0);
  const peaks = (field: 'memoryMiB' | 'diskMiB') =>
    listOf(
      quartersOf(samples).map((quarter) =>
        formatCount(Math.max(...quarter.flatMap(({ nodes }) => nodes.map((node) => node[field])))),
      ),
    );
  const latencies = [...CHARTED_KINDS, 'job', 'append'].map((kind) => {
    const all = samples.flatMap(({ p99Ms }) => p99Ms[kind] ?? []);
    return `${formatCount(percentile(all, 0.5))} (${formatCount(percentile(all, 1))}) ms for ${kind}s`;
  });
  return [
    settings.machine,
    `The run offered ${formatCount(settings.rate)} operations per second for ${Math.round(samples.at(-1)?.minute ?? 0)} minutes, on ${formatCount(settings.keys)} keys with ${VALUE_BYTES}-byte values, with ${count('backup')} backups and ${count('restart')} restarts.`,
    `${total(({ succeeded }) => sum(Object.values(succeeded)))} operations succeeded, and ${total(({ failed }) => failed)} failed. ${verdictOf(problems)}`,
    describeIndex(samples),
    `By quarter of the run, a node's anonymous memory peaked at ${peaks('memoryMiB')} MiB of a budget of ${formatCount(settings.memoryMiB)}, and its disk use at ${peaks('diskMiB')} MiB.`,
    `In the median (and worst) sample, p99 was ${listOf(latencies)}.`,
  ].join('\n');
}

function describeIndex(samples: readonly Sample[]): string {
  const shares = samples
    .flatMap(({ nodes }) => nodes)
    .flatMap(({ keys, tombstones = 0, indexCapacity }) =>
      keys && indexCapacity ? indexCapacity / (keys + tombstones) : [],
    );
  if (shares.length === 0) return 'The key index was not measured.';
  const [min, max] = [Math.min(...shares), Math.max(...shares)];
  const when = max < 1 ? 'always' : min < 1 ? 'sometimes' : 'never';
  return `The key index was ${when} full: it had room for ${Math.floor(100 * min)} to ${Math.floor(100 * max)}% of a node's keys and tombstones.`;
}

function verdictOf(problems: Run['problems']): string {
  if (problems === undefined) return '**The data was not checked.**';
  if (problems.length === 0) return 'All checks of the data passed.';
  return `**Checks failed:** ${problems.join('; ')}.`;
}

function quartersOf(samples: readonly Sample[]): Sample[][] {
  return [0, 1, 2, 3]
    .map((quarter) => samples.filter((_, at) => Math.floor((4 * at) / samples.length) === quarter))
    .filter((quarter) => quarter.length > 0);
}

function listOf(items: readonly string[]): string {
  return new Intl.ListFormat('en-GB').format(items);
}
