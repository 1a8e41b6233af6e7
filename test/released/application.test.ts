import { describe } from 'vitest';
import { testApplicationOf } from './application-suite.js';
import { LATEST } from './releases.js';

// The first release with queues, sagas and identity files, the first with consumers, and the latest.
describe.each(['0.2.0', '0.8.0', LATEST] as const)(
  'an application of release %s',
  testApplicationOf,
);
