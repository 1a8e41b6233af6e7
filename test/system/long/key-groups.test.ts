// Release 0.10.0 introduced key groups, so these tests build and run each release before it.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import type * as Sdk from '../../../src/index.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { loadModule, RELEASED, RELEASES } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const REFUSAL = /has key groups, which .* does not support; upgrade it/;

test.each(RELEASES.slice(0, RELEASES.indexOf('0.10.0')))(
  'a cluster with key groups refuses the SDK and the nodes of release %s, and they show the reason',
  async (release) => {
    const checkout = builtCheckout(RELEASED[release]);
    await using cluster = await ProcessCluster.start(3, ['--key-groups']);
    const { connect } = await loadModule<typeof Sdk>(checkout, 'src/index.js');
    await expect(connect({ endpoints: [...cluster.endpoints] })).rejects.toThrow(REFUSAL);

    // The old release cannot open the folder of a member.
    const n3 = cluster.node('n3');
    await n3.stop();
    n3.program = kvctlOf(checkout);
    n3.args = n3.args.filter((arg) => arg !== '--key-groups');
    n3.launch();
    expect(await n3.ended()).not.toBe(0);
    expect(n3.log).toMatch(/does not know \(.*key-groups|has format 5/);

    // With an empty folder it starts, but its peers refuse it.
    // The later --data overrides the earlier one.
    n3.args = [...n3.args, '--data', join(cluster.folder, 'empty')];
    n3.launch();
    await eventually('n3 is refused', () => REFUSAL.test(n3.log));
    await n3.stop();

    // It cannot join as a new member either. Release 0.1.0 has no way to try.
    if (release === '0.1.0') return;
    const seed = cluster.node().endpoint;
    n3.args = [
      '--node',
      'n4',
      '--listen',
      n3.endpoint,
      '--seeds',
      seed,
      '--data',
      join(cluster.folder, 'n4'),
    ];
    n3.log = '';
    n3.launch();
    await eventually('n4 is refused', () => REFUSAL.test(n3.log));
    const add = `cluster add n4=${n3.endpoint} --absent n3 --endpoints ${seed}`;
    expect(await kvctlTranscript(add)).toMatch(/cannot join: .*key-groups/);
  },
);
