// A node keeps a range in memory from its second scan on, so short scans have two rates.

import { formatCount } from '../../../cli/output/format.js';
import type { Row } from './rows.js';
import type { Data, Store, Task } from './task.js';

interface Pass {
  readonly readsPerScan: number;
  /** The time from the first scan to the end of this pass. */
  readonly endMs: number;
}

/**
 * Scans in passes of as many keys as the store has, until a pass needs no fewer LevelDB reads than
 * the previous pass. The reads never reach 0, because records collide in the cache. Returns a note
 * on how long that took.
 */
export async function scanUntilCached(
  task: Task,
  store: Store,
  data: Data,
  stepMs: number,
): Promise<string[]> {
  if (store.countDiskReads === undefined) return [];
  const passes: Pass[] = [];
  for (let endMs = 0; ;) {
    const before = await store.countDiskReads();
    let scans = 0;
    while (scans * (task.rangeKeys ?? 1) < data.keys) {
      const seen = await store.run(task, data, stepMs);
      scans += seen.operations + seen.errors;
      endMs += seen.durationMs;
    }
    const readsPerScan = ((await store.countDiskReads()) - before) / scans;
    if (readsPerScan >= (passes.at(-1)?.readsPerScan ?? Infinity)) return [describe(passes)];
    passes.push({ readsPerScan, endMs });
  }
}

function describe(passes: readonly Pass[]): string {
  const [first, last] = [passes[0], passes.at(-1)] as [Pass, Pass];
  const goal = last.readsPerScan + (first.readsPerScan - last.readsPerScan) / 10;
  const mostly = passes.find(({ readsPerScan }) => readsPerScan <= goal) ?? last;
  const [from, to] = [first, last].map(({ readsPerScan }) => readsPerScan.toFixed(2));
  const [all, most] = [last, mostly].map(({ endMs }) => formatCount(endMs / 1_000));
  return `caching cut LevelDB reads per scan from ${from} to ${to} in ${all} s, and was 90% done after ${most} s`;
}

/** The row for a turn that scans this share of the keys, each for the first time. */
export function withFirstScans(row: Row, { keys }: Data, share: number): Row {
  return { ...row, firstScans: Math.floor((share * keys) / (row.rangeKeys ?? 1)) };
}
