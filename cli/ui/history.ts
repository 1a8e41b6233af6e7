import { deltaOf, quantileMs, sum } from '../../src/observe/histogram.js';
import { lately, type Look } from '../observe/look.js';
import { rowOf } from '../observe/top.js';
import type { Partition, Sample } from './api.js';

/** The figures of `kvctl top`, for the whole cluster. */
export function sampleOf({ nodes }: Look, partitions: readonly Partition[]): Sample {
  const rows = nodes.map(rowOf);
  const total = (field: 'requestsPerSecond' | 'errorsPerSecond' | 'hints') => {
    const known = rows.flatMap((row) => row[field] ?? []);
    return known.length === 0 ? null : rounded(sum(known));
  };
  const took = nodes.map((node) =>
    lately(node, ({ durations }) =>
      durations
        .filter(({ operation }) => ['get', 'put', 'delete'].includes(operation))
        .map((each) => each.took),
    ),
  );
  const p99Ms = quantileMs(deltaOf([], took), 0.99);
  const isKnown = partitions.some(({ state }) => state !== 'unknown');
  return {
    atMs: Date.now(),
    requests: total('requestsPerSecond'),
    errors: total('errorsPerSecond'),
    p99Ms: p99Ms === undefined ? null : rounded(p99Ms),
    hints: total('hints'),
    differing: isKnown ? partitions.filter(({ state }) => state === 'differs').length : null,
  };
}

/** The whole history travels with each answer, so its numbers are kept short. */
export function rounded(figure: number): number {
  return Math.round(figure * 100) / 100;
}
