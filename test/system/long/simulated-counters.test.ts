import { expect, test } from 'vitest';
import { versionOf } from '../../../src/core/records/record.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Defect } from '../../sim/defect.js';
import { run } from '../../sim/run.js';
import { callLike, restamped, wrapLinker } from '../../sim/wrap.js';

const WISH = { nodes: 3, faultsMs: 10_000, workloads: ['counters', 'counters', 'linear'] } as const;

async function problemsOf(seed: number, defect?: Defect): Promise<string[]> {
  const { violations } = await run({ ...WISH, seed, ...(defect === undefined ? {} : { defect }) });
  return violations.map(({ law, problem }) => `${seed} ${law}: ${problem}`);
}

test('an addition counts once under every fault, whoever retries and whoever asks', async () => {
  for (const seed of [1, 2, 3, 4]) expect(await problemsOf(seed)).toEqual([]);
});

test('it does where one node is of the first release, which knows nothing of additions', async () => {
  const defect: Defect = {
    name: 'a node of the first release',
    linker: (linker) =>
      wrapLinker(linker, (call, link) =>
        link.send(link.endpoint.endsWith(':7101') ? callLike(call, {}) : call),
      ),
  };
  for (const seed of [1, 2, 3, 4]) expect(await problemsOf(seed, defect)).toEqual([]);
});

test('an addition that is made again by a retry is seen', async () => {
  const defect: Defect = {
    name: 'retries of additions are stamped anew',
    linker(linker) {
      const sent = new Set<string>();
      return wrapLinker(linker, (call, link) => {
        if (call.options.add === 0) {
          link.send(call);
          return;
        }
        const version = versionOf(call.record);
        const stamp = formatVersion(version);
        const later = { ...version, logical: version.logical + 1 };
        const record = restamped(call.key, call.record, later);
        link.send(sent.has(stamp) ? callLike(call, { record }) : call);
        sent.add(stamp);
      });
    },
  };
  // The defect shows only if a response is lost, and any change to the nodes changes in which seeds.
  let problems = '';
  for (let seed = 1; seed <= 30 && !problems.includes('were added'); seed++)
    problems = (await problemsOf(seed, defect)).join('\n');
  expect(problems).toContain('were added');
});
