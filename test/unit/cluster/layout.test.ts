// Tests how the local cluster script derives each node's id, port, zone and command line from the
// size of the cluster.

import { describe, expect, test } from 'vitest';
import {
  listNodeSpecs,
  selectNodeSpecs,
  buildServeArguments,
} from '../../../cluster/state/layout.js';

const layout = { nodeCount: 3, basePort: 7101 };

function idsOf(ids: readonly string[]): string[] {
  return selectNodeSpecs(layout, ids).map(({ id }) => id);
}

function commandOfLastNode(nodeCount: number): string {
  const sized = { nodeCount, basePort: 7101 };
  const [spec] = listNodeSpecs(sized).slice(-1);
  if (spec === undefined) throw new Error('no node');
  return buildServeArguments('kvctl.js', sized, spec, '/state').join(' ');
}

describe('the layout', () => {
  test('has consecutive ports, and a zone for each node', () => {
    expect(
      listNodeSpecs(layout).map(({ id, endpoint, zone }) => `${id} ${endpoint} ${zone}`),
    ).toEqual(['n1 127.0.0.1:7101 z1', 'n2 127.0.0.1:7102 z2', 'n3 127.0.0.1:7103 z3']);
  });

  test('selects each given node once, in order, and all nodes if none are given', () => {
    expect(idsOf(['n3', 'n1', 'n3'])).toEqual(['n1', 'n3']);
    expect(idsOf([])).toEqual(['n1', 'n2', 'n3']);
  });

  test('refuses an unknown node, and names the known ones', () => {
    expect(() => selectNodeSpecs(layout, ['n4'])).toThrow(
      'There is no node "n4": this cluster has n1, n2, n3.',
    );
  });

  test('gives every node the same member list, and one replica per node up to three', () => {
    expect(commandOfLastNode(2)).toBe(
      'kvctl.js serve --cluster=local --node=n2 --listen=127.0.0.1:7102 ' +
        '--members=n1=127.0.0.1:7101/z1,n2=127.0.0.1:7102/z2 --data=/state/n2 --replication=2 ' +
        '--unsafe-faults --log-format=json',
    );
    expect(commandOfLastNode(1)).toContain('--replication=1');
    expect(commandOfLastNode(9)).toContain('--replication=3');
  });
});

test('each region starts with three nodes, added nodes alternate between regions, and a region name selects its nodes', () => {
  // n1 to n3 are in the east, and n4 to n6 in the west. `numbers` also has n7 and n8, which were
  // added later.
  const regional = { nodeCount: 6, regions: 2, basePort: 7101, numbers: [1, 2, 3, 4, 5, 6, 7, 8] };
  const select = (...names: string[]) => selectNodeSpecs(regional, names).map(({ id }) => id);
  expect(select('west', 'n1')).toEqual(['n1', 'n4', 'n5', 'n6', 'n8']);
  expect(() => select('north')).toThrow('in the regions east, west');
});
