import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { cellShape } from '../world/cells.js';
import type { KnownDefect } from './defects.js';

const ON_CELLS = {
  workloads: ['quorum', 'levels'],
  shape: { ...cellShape(1), endsWithRescue: false },
} as const;

export const PLACEMENT_DEFECTS: readonly KnownDefect[] = [
  {
    ...ON_CELLS,
    name: 'coordinators place keys without their group',
    laws: ['equal-replicas'],
    faults: ['cut'],
    node: ({ coordinator }) => void Object.assign(coordinator['context'], { keyGroups: false }),
  },
  {
    ...ON_CELLS,
    name: 'one key is stored in the partition of its own hash',
    laws: ['true-hash-trees'],
    faults: [],
    node({ replica }) {
      const apply = replica.apply.bind(replica);
      replica.apply = (call, slot) => {
        if (Buffer.from(call.key).toString() === 'key/{0}/0')
          Object.assign(call, { keyHash: hashKey(call.key, false) });
        apply(call, slot);
      };
    },
  },
];
