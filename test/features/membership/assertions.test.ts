import { expect, test, vi } from 'vitest';
import { takeFailedAssertions } from '../../support/assertions.js';
import { PARTITION, replicating, withChangingCluster } from './changing-cluster.js';

test('a background step that fails an assertion deletes nothing, and is retried', () =>
  withChangingCluster({ spares: 0 }, async (sim) => {
    await sim.store(['n1'], 'key', 'only here');
    const { replica, reconfiguration } = sim.node('n1');
    const { transfer } = reconfiguration;
    vi.spyOn(transfer, 'purge').mockImplementationOnce((signal) => {
      vi.spyOn(replica.memberList, 'partitions').mockReturnValueOnce([PARTITION]);
      return transfer.purge(signal);
    });
    await sim.change(replicating(4));
    expect(takeFailedAssertions()).toEqual([
      'a partition would be deleted while others rely on it',
    ]);
    expect(sim.has('n1')).toBe(true);
  }));
