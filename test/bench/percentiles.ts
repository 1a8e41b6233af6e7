/** Returns the value below which this share of the numbers lies. */
export function percentile(numbers: readonly number[], share: number): number {
  const at = Math.min(Math.floor(numbers.length * share), numbers.length - 1);
  return numbers.toSorted((a, b) => a - b)[at] ?? Number.NaN;
}

export function percentiles(timesMs: readonly number[]): string {
  const [median, high, most] = [0.5, 0.99, 1].map((share) => percentile(timesMs, share).toFixed(2));
  return `p50 ${median}, p99 ${high}, most ${most} ms`;
}
