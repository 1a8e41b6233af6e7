import { expect, test } from 'vitest';
import { missingHeapFlags } from '../../../cli/commands/serve/runtime-limits.js';
import { planMemory } from '../../../src/core/memory-plan.js';

const MIB = 1024 * 1024;
const PLAN = planMemory(256 * MIB);
const [YOUNG, OLD] = ['--max-semi-space-size=4', '--max-old-space-size=1280'];

test.each([
  ['--enable-source-maps', [YOUNG, OLD]],
  ['--max-semi-space-size=64', [OLD]],
  ['--max_old_space_size=8192', [YOUNG]],
  ['--max-old-space-size-percentage=50', [YOUNG]],
  ['--max-heap-size=2048', []],
  [`${YOUNG} ${OLD}`, []],
])('with %s, a node adds %j', (given, flags) => {
  expect(missingHeapFlags(PLAN, given, 4096 * MIB)).toEqual(flags);
});

test('a node does not raise the limit that Node.js chose for its container', () => {
  expect(missingHeapFlags(PLAN, '', 259 * MIB)).toEqual([YOUNG]);
});
