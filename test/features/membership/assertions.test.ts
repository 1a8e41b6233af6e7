// A purge deletes the partitions that a node no longer holds. `PARTITION` is that of the key `key`,
// and `sim.has` tells whether a node's disk has that key. `takeFailedAssertions` returns the
// messages of the product's own assertions that have failed.
import { expect, test, vi } from 'vitest';
import { takeFailedAssertions } from '../../support/assertions.js';
import { PARTITION, replicating, withChangingCluster } from './changing-cluster.js';

test('with a planted defect, a purge of partitions fails an assertion, and deletes nothing', () =>
  withChangingCluster({ spares: 0 }, async (sim) => {
    await sim.store(['n1'], 'key', 'only here');
    const { replica, reconfiguration } = sim.node('n1');
    const { transfer } = reconfiguration;
    // Plants a defect: the first purge tries to delete a partition that n1 still serves.
    vi.spyOn(transfer, 'purge').mockImplementationOnce((signal) => {
      vi.spyOn(replica.memberList, 'partitions').mockReturnValueOnce([PARTITION]);
      return transfer.purge(signal);
    });
    // Any membership change triggers a purge. With three nodes, this one moves no data.
    await sim.change(replicating(/* factor */ 4));
    expect(takeFailedAssertions()).toEqual([
      'a partition would be deleted while others rely on it',
    ]);
    expect(sim.has('n1')).toBe(true);
  }));
