// A node adds flags for Node.js that size its heap by its memory plan, unless the operator gave
// them.

import { expect, test } from 'vitest';
import { missingHeapFlags } from '../../../cli/commands/serve/runtime-limits.js';
import { planMemory } from '../../../src/core/memory-plan.js';

const MIB = 1024 * 1024;
const PLAN = planMemory(256 * MIB);
/** The flags with which `PLAN` limits the young and the old generation of the heap. */
const [YOUNG, OLD] = ['--max-semi-space-size=4', '--max-old-space-size=1280'];

test.each([
  ['--enable-source-maps', [YOUNG, OLD]],
  ['--max-semi-space-size=64', [OLD]],
  ['--max_old_space_size=8192', [YOUNG]],
  ['--max-old-space-size-percentage=50', [YOUNG]],
  // V8 derives both generations from this flag.
  ['--max-heap-size=2048', []],
  [`${YOUNG} ${OLD}`, []],
])('a node that is started with %s adds only the missing heap flags, %j', (given, flags) => {
  expect(missingHeapFlags(PLAN, given, /* hardLimitBytes */ 4096 * MIB)).toEqual(flags);
});

test('the old generation may fill a container that is smaller than its planned limit', () => {
  expect(missingHeapFlags(PLAN, '', /* hardLimitBytes */ 512 * MIB)).toEqual([
    YOUNG,
    '--max-old-space-size=512',
  ]);
});
