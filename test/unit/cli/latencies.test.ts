import { expect, test } from 'vitest';
import { Latencies } from '../../../cli/admin/latencies.js';

test('merged latencies have three significant digits, and are 0 if nothing was measured', () => {
  const [even, odd] = [new Latencies(), new Latencies()];
  for (let ms = 1; ms <= 1_000; ms++) (ms % 2 === 0 ? even : odd).record(ms);
  even.add(odd);
  const { count, ...times } = even.summary();
  expect(count).toBe(1_000);
  const exact = { meanMs: 500.5, p50Ms: 500, p90Ms: 900, p99Ms: 990, p999Ms: 999, maxMs: 1_000 };
  for (const [name, ms] of Object.entries(exact)) {
    expect(Math.abs(times[name as keyof typeof exact] / ms - 1)).toBeLessThan(0.001);
  }
  expect(Object.values(new Latencies().summary())).toEqual([0, 0, 0, 0, 0, 0, 0]);
});
