import { invariant } from '../../../src/core/invariant.js';
import type { Violation } from '../check/evidence.js';
import { run } from '../run.js';
import { drawShape } from '../world/shape.js';

/** Runs the workload `weak-writes`, with clocks that agree and under faults that lose no data. */
export async function findErasedWrites(seed: number): Promise<readonly Violation[]> {
  const nodes = seed % 4 === 0 ? 5 : 3;
  const members = drawShape({ seed, nodes }).members.map((one) => ({ ...one, zone: one.id }));
  const { violations, isVoid } = await run({
    nodes,
    seed,
    clients: 6,
    faultsMs: 2_000,
    workloads: ['weak-writes'],
    faults: ['quick-crash', 'power', 'pause', 'cut', 'cut-one-way', 'isolate', 'drop', 'reorder'],
    shape: {
      members,
      replication: nodes,
      tempo: { delayMs: 0.5, grainMs: 0, tailChance: 0.05 },
      disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
      skewMs: 0,
      driftRate: 0,
      thinkMs: 2,
      faultGapMs: 100,
      faultLastsMs: [50, 300],
    },
  });
  invariant(!isVoid || violations.length > 0, `seed ${seed} has too few successful requests`);
  return violations;
}
