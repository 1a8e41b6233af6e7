// A release's gateway.txt has one line for each fact about its HTTP gateway, such as a route, a
// status or a field. Every such fact must still be true of today's gateway.

import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { ROOT } from '../support/paths.js';
import { gatewayFactsOf } from './gateway-facts.js';
import { readReleased, RELEASES } from './releases.js';

/**
 * Facts that may be missing, because making a request's field optional breaks no client. `key` is
 * optional because the operations `add` and `append` have none.
 */
const RELAXED = new Set(['openapi components schemas Operation required[]: "key"']);

test('the gateway has the routes, statuses and fields of every release', async () => {
  await using cluster = await InProcessCluster.start(1);
  const today = new Set(await gatewayFactsOf(ROOT, cluster.endpoints));
  // The recordings of the gateway begin with 0.7.0.
  const released = RELEASES.slice(RELEASES.indexOf('0.7.0')).flatMap((release) =>
    readReleased(release, 'gateway.txt').trimEnd().split('\n'),
  );
  expect(released.filter((fact) => !today.has(fact) && !RELAXED.has(fact))).toEqual([]);
});
