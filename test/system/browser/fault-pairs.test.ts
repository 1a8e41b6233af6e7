// Each kind of fault once. `long/console-fault-pairs.test.ts` has all pairs.

import { testFaultPairs } from './fault-pair-suite.js';

testFaultPairs([
  [
    { kind: 'skew', node: 'n1', ms: 2_000 },
    { kind: 'kill', node: 'n3' },
  ],
  [
    { kind: 'cut', node: 'n1' },
    { kind: 'pause', node: 'n3' },
  ],
  [
    { kind: 'skew', node: 'n1', ms: -2_000 },
    { kind: 'delay', node: 'n3', ms: 1_000 },
  ],
]);
