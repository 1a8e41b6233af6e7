import { expect, test } from 'vitest';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { withChangingCluster } from './changing-cluster.js';
import { RULES } from './rules.js';

const DEFECTS = RULES.flatMap((rule) =>
  Object.entries(rule.defects).map(([name, defect]) => ({ name, defect, rule })),
);

test.each(DEFECTS)('the defect $name of member changes is caught', async ({ rule, defect }) => {
  letDefectPassAssertions();
  await expect(withChangingCluster(rule, rule.scene, defect)).rejects.toMatchObject({
    name: 'AssertionError',
  });
});
