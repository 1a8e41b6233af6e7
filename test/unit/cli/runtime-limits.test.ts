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

test('in a small container, the heap may take all of it', () => {
  expect(missingHeapFlags(PLAN, '', 512 * MIB)).toEqual([YOUNG, '--max-old-space-size=512']);
});
