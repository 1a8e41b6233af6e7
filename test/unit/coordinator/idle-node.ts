import type { CoordinatorOptions, StagingPorts } from '../../../src/coordinator/context.js';
import { emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { NO_FEATURES } from '../../../src/core/cluster/features.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import type { Clock } from '../../../src/io/ports/clock.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { TrailingAccepts } from '../../../src/replica/paxos/trailing-accepts.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { NO_SIZES } from '../../support/record-sizes.js';
import { seededRandom } from '../../support/seeded-random.js';

/**
 * What a coordinator gets from the rest of its node, for tests that have only the coordinator. The
 * node has no finalized feature, serves no watch, stages nothing, and sees no full disk.
 */
export function idleNodeOptions(clock: Clock) {
  const changes = new ChangeBuffer({ clock, random: seededRandom(1) });
  changes.start({
    isHealthy: () => false,
    servedPartitions: emptyPartitionSet,
    horizonOf: () => NO_HORIZON,
    whenReported: () => Promise.resolve(),
  });
  const replica = { stages: new StageTable(), mayStage: false } as StagingPorts['replica'];
  return {
    log: silentLog,
    onAlive: () => {},
    backlogBytes: 64 * 1024 * 1024,
    localAccepts: new TrailingAccepts(),
    chosenBytes: SMALL_MEMORY.chosenBytes,
    isDiskFull: () => false,
    isDiskOverdue: () => false,
    incarnations: { version: 0, changedAt: () => 0 },
    features: {
      report: NO_FEATURES,
      isNew: false,
      mayBeBehind: false,
      featuresSupportedBy: () => undefined,
    },
    peekHeader: () => undefined,
    lockAges: { peek: () => 0 },
    horizonOf: () => NO_HORIZON,
    changes,
    staging: { replica, findSurvivors: () => Promise.resolve(undefined) },
    sizes: NO_SIZES,
  } satisfies Partial<CoordinatorOptions>;
}
