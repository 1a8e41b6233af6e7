// Reads of merging maps beside a writer, on simulated nodes in virtual time.

import { expect, test } from 'vitest';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';

// With five nodes, the old and the new key of a field have different replicas.
test.each([3, 5])('a read never misses a field that is being replaced (%i nodes)', (nodes) =>
  withSimCluster(nodes, {}, async (sim) => {
    const [writer, reader] = [await sim.connect(), await sim.connect()];
    const [written, read] = [writer.mergingMap<number>('m'), reader.mergingMap<number>('m')];
    await written.set('kept', 0);
    await written.set('gone', 0);
    await written.delete('gone');
    // A slow link makes a scan read its replicas at different times.
    for (const to of upTo(nodes)) sim.world.network.delay(1, to, /* addedMs */ 5);
    const state = { isWriting: true };
    const seen = new Set<string>();
    const keepReading = async (): Promise<void> => {
      while (state.isWriting) {
        seen.add(typeof (await read.get('kept')));
        seen.add([...(await read.entries()).keys()].join());
      }
    };
    const reading = Promise.all(upTo(3).map(keepReading));
    for (const n of upTo(40)) await written.set('kept', n);
    state.isWriting = false;
    await reading;
    expect([...seen].sort()).toEqual(['kept', 'number']);
  }),
);
