import { describe } from 'vitest';
import { testApplicationOf } from './application-suite.js';
import { RELEASES } from './releases.js';

// Release 0.1.0 had none of this, and application.test.ts covers the three that are left out here.
describe.each(RELEASES.slice(2, -1).filter((release) => release !== '0.8.0'))(
  'an application of release %s',
  testApplicationOf,
);
