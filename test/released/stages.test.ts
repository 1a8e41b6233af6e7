// Each `stages.tar.gz` holds the folders of three nodes of an earlier release, which stopped with
// undecided stages (open-stages.ts). Each of three transactions changes two keys from `old` to
// `new`. They are named `all`, `two` and `one`, after how many nodes hold their stage. A stage on a
// majority must commit, and any other must abort.

import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'quorate';
import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { PATIENT as LONG_TIMEOUTS } from '../support/patient.js';
import { keysOf, keysStagedOn, listStagedKeys } from './open-stages.js';
import { pathOfReleased, RELEASES } from './releases.js';

const archiveOf = (release: string): string => pathOfReleased(release, 'stages.tar.gz');

test.each(RELEASES.filter((release) => existsSync(archiveOf(release))))(
  'the stages that nodes of %s left open are decided, each for all its keys',
  async (release) => {
    await using cluster = await InProcessCluster.create(3);
    execFileSync('tar', ['-C', cluster.folder, '-xzf', archiveOf(release)]);
    const ids = cluster.nodes.map(({ id }) => id);
    const listStaged = () => Promise.all(ids.map((id) => listStagedKeys(join(cluster.folder, id))));
    // First confirm that each folder has the stages that it was saved with.
    expect(await listStaged()).toEqual(ids.map(keysStagedOn));
    // The cluster's name must be the one in the saved folders.
    await Promise.all(cluster.nodes.map((node) => node.start({ cluster: 'quorate' })));
    await cluster.ready();
    {
      await using kv = await connect({ endpoints: cluster.endpoints.join(), ...LONG_TIMEOUTS });
      const read = async (name: string) =>
        (await kv.getMany(keysOf(name), { consistency: 'ALL' })).join();
      expect(await read('all')).toBe('new,new');
      expect(await read('two')).toBe('new,new');
      expect(await read('one')).toBe('old,old');
      // A write waits until its replica has released the stage.
      for (const key of ids.flatMap(keysStagedOn))
        await kv.put(key, 'later', { consistency: 'ALL' });
    }
    await Promise.all(cluster.nodes.map((node) => node.stop()));
    expect(await listStaged()).toEqual([[], [], []]);
  },
);
