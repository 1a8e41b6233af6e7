import { afterAll, beforeAll, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { runUse, USES } from './sdk/uses.js';

let cluster: InProcessCluster;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3);
});

afterAll(() => cluster[Symbol.asyncDispose]());

test.each(USES)("a program of the latest release works with today's SDK: %s", (name, use) =>
  runUse(name, use, cluster.endpoints.join()),
);
