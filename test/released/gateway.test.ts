import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { ROOT } from '../support/paths.js';
import { gatewayFactsOf } from './gateway-facts.js';
import { readReleased, RELEASES } from './releases.js';

/** A request may leave out more than it could. The operations `add` and `append` have no key. */
const RELAXED = new Set(['openapi components schemas Operation required[]: "key"']);

test('the gateway has the routes, statuses and fields of every release', async () => {
  await using cluster = await InProcessCluster.start(1);
  const today = new Set(await gatewayFactsOf(ROOT, cluster.endpoints));
  const released = RELEASES.slice(RELEASES.indexOf('0.7.0')).flatMap((release) =>
    readReleased(release, 'gateway.txt').trimEnd().split('\n'),
  );
  expect(released.filter((fact) => !today.has(fact) && !RELAXED.has(fact))).toEqual([]);
});
