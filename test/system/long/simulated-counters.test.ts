// Simulates counters under random faults. `problemsOf` lists the violated invariants of one seed. A
// `Defect` alters the run: its `linker` intercepts the SDK's calls, and `callLike` copies a call
// with some fields replaced.

import { expect, test } from 'vitest';
import { buildFailureResponse } from '../../../src/coordinator/responses.js';
import { versionOf } from '../../../src/core/records/record.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Defect } from '../../sim/defects/defect.js';
import { run } from '../../sim/run.js';
import { callLike, restamped, wrapLinker } from '../../sim/defects/wrap.js';

const RUN_OPTIONS = {
  nodes: 3,
  faultsMs: 10_000,
  workloads: ['counters', 'counters', 'linear'],
} as const;

async function problemsOf(seed: number, defect?: Defect): Promise<string[]> {
  const { violations } = await run({
    ...RUN_OPTIONS,
    seed,
    ...(defect === undefined ? {} : { defect }),
  });
  return violations.map(({ law, problem }) => `${seed} ${law}: ${problem}`);
}

test('an addition counts once under every kind of fault', async () => {
  for (const seed of [1, 2, 3, 4]) expect(await problemsOf(seed)).toEqual([]);
});

/**
 * Loses the response to the first attempt of each addition. A node recognizes a retry by its
 * version, so with `restamps`, which gives the retry a new version, it adds a second time.
 */
function losingResponses({ restamps }: { readonly restamps: boolean }): Defect {
  const lost = buildFailureResponse('UNAVAILABLE', 'unknown', 'the response was lost');
  return {
    name: 'responses to additions are lost',
    linker(linker) {
      const sent = new Set<string>();
      return wrapLinker(linker, (call, link) => {
        if (call.options.add === 0 && call.options.addWithTtl === 0) return link.send(call);
        const version = versionOf(call.record);
        const stamp = formatVersion(version);
        if (!sent.has(stamp)) {
          sent.add(stamp);
          return link.send(callLike(call, { onResponse: () => call.onResponse(lost) }));
        }
        const later = { ...version, logical: version.logical + 1 };
        const record = restamps ? restamped(call.key, call.record, later) : call.record;
        link.send(callLike(call, { record }));
      });
    },
  };
}

test('an addition counts once if its first response is always lost', async () => {
  expect(await problemsOf(1, losingResponses({ restamps: false }))).toEqual([]);
});

test('with a planted defect that gives each retry a new version, the simulation finds a double addition', async () => {
  const problems = await problemsOf(1, losingResponses({ restamps: true }));
  expect(problems.join('\n')).toContain('were added');
});
