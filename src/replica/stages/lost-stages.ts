import type { Stage } from './stage.js';

export interface LostStages {
  readonly stages: ReadonlySet<Stage>;
  /** Every partition in which one of these stages has a key. */
  readonly partitions: ReadonlySet<number>;
}

/**
 * Finds the stages that a replica must discard without learning their outcome, because it has lost
 * the data of a partition in which they have a key.
 *
 * A discarded stage may have committed, and this replica would then lack its records. So the
 * stage's other partitions count as lost too, which may affect further stages. A rebuild copies all
 * these partitions back from other replicas, which first release their own stages.
 */
export function findLostStages(
  stages: readonly Stage[],
  isLost: (partition: number) => boolean,
): LostStages {
  const lost = { stages: new Set<Stage>(), partitions: new Set<number>() };
  const isAffected = (stage: Stage): boolean =>
    !lost.stages.has(stage) &&
    stage.partitions.some((partition) => isLost(partition) || lost.partitions.has(partition));
  for (let found = stages.filter(isAffected); found.length > 0; found = stages.filter(isAffected)) {
    for (const stage of found) {
      lost.stages.add(stage);
      for (const partition of stage.partitions) lost.partitions.add(partition);
    }
  }
  return lost;
}
