// A release's gateway.txt has one line for each fact about its HTTP gateway, such as a route, a
// status or a field. Every such fact must still be true of today's gateway.

import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { ROOT } from '../support/paths.js';
import { missingFacts } from './breaks.js';
import { gatewayFactsOf } from './gateway-facts.js';

test('the gateway has the routes, statuses and fields of the latest release', async () => {
  await using cluster = await InProcessCluster.start(1);
  expect(missingFacts('gateway.txt', await gatewayFactsOf(ROOT, cluster.endpoints))).toEqual([]);
});
