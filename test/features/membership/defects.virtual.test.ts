// changes.test.ts shows that the scene of each rule in rules.ts passes. This file shows that the
// scene really tests its rule: it must fail once a defect that breaks the rule is planted.
//
// A *rule* is a safety property of membership changes. It has the settings of a simulated cluster,
// a *scene* (a test body that asserts the property), and named defects that patch the nodes.

import { expect, test } from 'vitest';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { withChangingCluster } from './changing-cluster.js';
import { RULES } from './rules.js';

const DEFECTS = RULES.flatMap((rule) =>
  Object.entries(rule.defects).map(([name, defect]) => ({ name, defect, rule })),
);

test.each(DEFECTS)(
  'with the planted defect $name, the scene of its rule fails',
  async ({ rule, defect }) => {
    // The scene must catch the defect itself, without help from the assertions in the product.
    letDefectPassAssertions();
    await expect(withChangingCluster(rule, rule.scene, defect)).rejects.toMatchObject({
      name: 'AssertionError',
    });
  },
);
