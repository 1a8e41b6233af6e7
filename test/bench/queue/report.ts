import { formatCount } from '../../../cli/output/format.js';
import { percentile } from '../percentiles.js';
import { markdownTable } from '../speed/page.js';
import { formatRatio, formatShort } from '../speed/report.js';
import type { Contender } from './contenders.js';
import type { Row } from './rows.js';

export interface Result {
  readonly row: Row;
  /** Jobs per second in each round. */
  readonly rates: ReadonlyMap<Contender, readonly number[]>;
}

/** A table in which the first contender is compared with each of the others. */
export function resultsText(results: readonly Result[], contenders: readonly Contender[]): string {
  const titles = contenders.flatMap(({ name }, at) => (at === 0 ? [name] : [name, 'Ratio']));
  const lines = results.map(({ row, rates }) => {
    const [own = [], ...others] = contenders.map((contender) => rates.get(contender));
    const comparisons = others.flatMap((other) => {
      if (other === undefined) return ['', ''];
      const ratios = own.map((rate, round) => rate / (other[round] as number));
      return [figureText(row, other), spreadText(ratios, formatShort, formatRatio)];
    });
    return [`\`${row.name}\``, row.work, figureText(row, own), ...comparisons];
  });
  const legend = `Jobs per second: the median of the rounds, and their range. A ratio above 1 means that ${titles[0]} is faster.`;
  return `${legend}\n\n${markdownTable(['Row', 'Workload', ...titles], lines)}`;
}

export function figureText({ stepJobs }: Row, rates: readonly number[]): string {
  if (stepJobs === undefined) return spreadText(rates, formatCount);
  const timesMs = rates.map((rate) => (stepJobs * 1_000) / rate);
  return spreadText(timesMs, formatShort, (ms) => `${formatShort(ms)} ms`);
}

function spreadText(
  numbers: readonly number[],
  format: (number: number) => string,
  formatMedian = format,
): string {
  const median = formatMedian(percentile(numbers, 0.5));
  if (numbers.length === 1) return median;
  return `${median} (${format(Math.min(...numbers))} to ${format(Math.max(...numbers))})`;
}
