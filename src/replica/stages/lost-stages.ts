import type { Stage } from './stage.js';

export interface LostStages {
  readonly stages: ReadonlySet<Stage>;
  /** All partitions of these stages. */
  readonly partitions: ReadonlySet<number>;
}

/**
 * Finds the stages that a replica must give up without their outcome, because it has lost one of
 * their partitions.
 *
 * Such a stage may have committed, and its records are then missing here. So the replica loses all
 * partitions of the stage, and with them the other stages there. It gets the outcomes from its
 * rebuild, whose sources first release their own stages.
 */
export function findLostStages(
  stages: readonly Stage[],
  isLost: (partition: number) => boolean,
): LostStages {
  const forfeit = { stages: new Set<Stage>(), partitions: new Set<number>() };
  const isAffected = (stage: Stage): boolean =>
    !forfeit.stages.has(stage) &&
    stage.partitions.some((partition) => isLost(partition) || forfeit.partitions.has(partition));
  for (let found = stages.filter(isAffected); found.length > 0; found = stages.filter(isAffected)) {
    for (const stage of found) {
      forfeit.stages.add(stage);
      for (const partition of stage.partitions) forfeit.partitions.add(partition);
    }
  }
  return forfeit;
}
