import { hasKeyGroups } from '../../../src/core/cluster/cluster-id.js';
import { findGroup, hashKey } from '../../../src/core/cluster/key-groups.js';
import {
  createPlacement,
  partitionOf,
  PARTITIONS,
  type Placement,
} from '../../../src/core/cluster/placement.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { findCellName } from '../../admin/cluster-status.js';
import { fetchWelcome } from '../../admin/node-reports.js';
import { numberColumn, printFields, printRows, type Column } from '../../output/output.js';
import { keyArgument, keyHexOption } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * Defines `kvctl cluster placement`. It computes the placement locally from the member list.
 * `preference[partition]` lists a partition's replicas in order, as indexes into `members`.
 */
export function placementCommand(): KvCommand {
  return new KvCommand(
    'placement',
    'show how many partitions each node stores, or which nodes store a key',
  )
    .option('--key <key>', 'show the replicas of this key, in order of preference')
    .addOption(keyHexOption())
    .run(async (settings, options: { readonly key?: string; readonly keyHex?: true }) => {
      const format = settings.output;
      const { clusterId, members, replicationFactor, placementVersion } =
        await fetchWelcome(settings);
      const placement = createPlacement(members, replicationFactor, placementVersion);
      if (options.key === undefined) {
        const rows = countPartitionsPerNode(placement);
        const hasCells = rows.some(({ cell }) => cell !== undefined);
        // With cells, one member is the first replica of all of its cell's partitions, which would
        // look like uneven load. So AS FIRST REPLICA is hidden, except in raw output, where scripts
        // rely on the positions of the columns.
        const columns = [
          ...NODE_COLUMNS,
          ...(hasCells && format !== 'raw' ? [] : [FIRST_REPLICA_COLUMN]),
          ...(hasCells ? [CELL_COLUMN] : []),
        ];
        return printRows(format, columns, rows);
      }
      const key = keyArgument(options.key, options.keyHex);
      const keyGroups = hasKeyGroups(clusterId);
      const partition = partitionOf(hashKey(key, keyGroups));
      const group = findGroup(key);
      const nodes = (placement.preference[partition] ?? []).map(
        (index) => placement.members[index]?.id ?? '',
      );
      // The cell is shown only if all replicas are in the same one.
      const cells = new Set(nodes.map((id) => findCellName(placement, id)));
      const [cell] = cells.size === 1 ? cells : [];
      const fields = Object.entries({
        key: bytesToDisplay(key),
        ...(keyGroups && { group: group ? `{${bytesToDisplay(group)}}` : 'none' }),
        partition: `${partition} of ${PARTITIONS}`,
        preference: nodes.join(', '),
        ...(cell && { cell }),
      });
      await printFields(format, fields, {
        key: bytesToJson(key),
        ...(keyGroups && { group: group ? bytesToJson(group) : null }),
        partition,
        preference: nodes,
        cell,
      });
    });
}

type NodePartitions = ReturnType<typeof countPartitionsPerNode>[number];

const FIRST_REPLICA_COLUMN = numberColumn<NodePartitions>('AS FIRST REPLICA', ({ first }) =>
  String(first),
);
const CELL_COLUMN: Column<NodePartitions> = { title: 'CELL', cell: ({ cell }) => cell ?? '-' };
const NODE_COLUMNS: readonly Column<NodePartitions>[] = [
  { title: 'NODE', cell: ({ node }) => node },
  { title: 'ZONE', cell: ({ zone }) => zone },
  numberColumn('PARTITIONS', ({ partitions }) => String(partitions)),
];

/** For each member: how many partitions it stores, and in how many it is the first replica. */
export function countPartitionsPerNode({ members, preference }: Placement) {
  return members.map(({ id, zone }, index) => ({
    node: id,
    zone,
    partitions: preference.filter((list) => list.includes(index)).length,
    first: preference.filter(([best]) => best === index).length,
    cell: findCellName({ members }, id),
  }));
}
