// Checks the three availability laws of availability.ts, and that each detects its planted defects.
//
// A law is a guarantee that the simulation checks. Each run injects a fault right after a write,
// and returns the violations. `survives-lost-write`: all nodes lose power, and one loses its last
// write. `serves-when-cut-off`: requests at ONE succeed on a node that is cut off.
// `reads-without-disk`: data can be exported while disks refuse writes, if necessary with a
// salvage, a scan that repairs nothing. A `MixedWriter` writes the same keys through each of the
// write protocols (`WRITE_KINDS`). `around(Class, 'method', f)` replaces a method until the test
// ends, and passes `f` the original method, the arguments and the instance.

import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { ScanOperation } from '../../../src/coordinator/scans/scan-operation.js';
import { PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { Stage } from '../../../src/replica/stages/stage.js';
import { hideStagesFromGuards } from '../../features/stages/safeguards.js';
import { onNodes } from '../../features/stages/scenes.js';
import { around } from '../../features/transactions/interference.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { countCommitPaths } from '../check/commit-paths.js';
import { allowMixedWrites, MixedWriter, WRITE_KINDS } from '../clients/mixed-writers.js';
import { createStream } from '../world/seed.js';
import { AVAILABILITY_LAWS } from './availability.js';

type Law = keyof typeof AVAILABILITY_LAWS;

/** A fifth of the simulation's seeds, for each law and kind of write. */
const SEEDS = Number(process.env['SIM_SEEDS'] ?? 100) / 5;
const MAX_SEEDS_TO_DETECT = 40;

/** For each law, functions that plant a defect which must violate the law. */
const DEFECTS: Record<Law, Record<string, () => void>> = {
  'survives-lost-write': {
    'a round asks only a majority': () => around(PrepareTally, 'mayYetFindStage', () => false),
    'a round does not wait after a restart'() {
      const spy = vi.spyOn(PrepareTally.prototype, 'restarted', 'get').mockReturnValue(0);
      onTestFinished(() => spy.mockRestore());
    },
    'a guard ignores a stage': hideStagesFromGuards,
  },
  'serves-when-cut-off': {
    'a coordinator cannot withdraw its vote': () => around(Stage, 'withdrawVote', () => {}),
  },
  'reads-without-disk': {
    'a scan waits for the release of a committed stage': () =>
      around(Stage, 'whenDecided', (_, __, stage) => stage.whenReleased()),
    'a salvage repairs replicas': () =>
      around(ScanOperation, 'start', (start, _, scan) => {
        Object.assign(scan['request'], { salvage: false });
        start();
      }),
  },
};

test.each(['intents', 'stage'] as const)(
  "MixedWriter's writes of the kind %s take the commit path of that name",
  (kind) =>
    onNodes('abc', async (sim) => {
      allowMixedWrites();
      const counts = {};
      onTestFinished(countCommitPaths(counts));
      await new MixedWriter(await sim.connect(), 'w', createStream(1, kind)).write(kind);
      expect(Object.keys(counts)).toEqual([expect.stringContaining(kind)]);
    }),
);

describe.each(Object.keys(AVAILABILITY_LAWS) as Law[])('the law %s', (law) => {
  test.each(WRITE_KINDS)('holds if the fault follows a write of the kind %s', async (kind) => {
    allowMixedWrites();
    const problems = [];
    for (let seed = 1; seed <= SEEDS; seed++)
      problems.push(...(await AVAILABILITY_LAWS[law](seed, kind)));
    expect(problems).toEqual([]);
  });

  test.each(Object.entries(DEFECTS[law]))(
    'is violated with the planted defect "%s"',
    async (_, plant) => {
      allowMixedWrites();
      // Turn off the product's own assertions, so that the law must detect the defect.
      letDefectPassAssertions();
      plant();
      let problems: string[] = [];
      for (let seed = 1; seed <= MAX_SEEDS_TO_DETECT && problems.length === 0; seed++)
        problems = await AVAILABILITY_LAWS[law](seed, 'stage');
      expect(problems).not.toEqual([]);
    },
  );
});
