import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { ROOT } from '../support/paths.js';
import { answerFactsOf } from './answer-facts.js';
import { missingFacts } from './breaks.js';
import { LATEST, readReleased } from './releases.js';
import { ReleasedWire } from './wire-form.js';

test('kvctl, gRPC and Prometheus get every field that the latest release had', async () => {
  await using cluster = await InProcessCluster.start(3);
  const wire = new ReleasedWire(readReleased(LATEST, 'quorate.proto'));
  const today = await answerFactsOf(ROOT, wire, cluster.endpoints.join());
  expect(missingFacts('answers.txt', today)).toEqual([]);
});
