import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { BREAKS, FACT_FILES, releasedFacts } from './breaks.js';
import { LATEST } from './releases.js';

test('each deliberate break quotes a line of the upgrade checklist', () => {
  const page = readFileSync(join(ROOT, 'cluster/docs/upgrading.md'), 'utf8');
  const checklist = page.split(/^#+ /m).find((section) => section.startsWith(`From ${LATEST}`));
  const unlisted = BREAKS.map(({ heading }) => heading).filter(
    (heading) => !heading.startsWith('compatible: ') && !checklist?.includes(heading),
  );
  expect(unlisted, `Add these to "From ${LATEST}" in upgrading.md`).toEqual([]);
});

test('breaks.txt lists only lines that the latest release recorded', () => {
  const recorded = new Set(FACT_FILES.flatMap(releasedFacts));
  expect(BREAKS.flatMap(({ facts }) => facts).filter((fact) => !recorded.has(fact))).toEqual([]);
});
