import { expect, test } from 'vitest';
import { describeUpgrade, explainRejection } from '../../../cli/admin/upgrade-view.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS as OLD } from '../../support/fake-node.js';

const NAMES = ['finalize'];
const OPEN = { ...OLD, upgrade: { knows: NAMES, needs: [], final: [], pending: NAMES } };
const NEEDED = { ...OLD, upgrade: { ...OPEN.upgrade, needs: NAMES } };
const FINAL = { ...OLD, upgrade: { ...NEEDED.upgrade, final: NAMES, pending: [] } };

function shown(...reports: (NodeStatusReport | undefined)[]): string {
  return describeUpgrade(reports.map((report, at) => ({ id: `n${at + 1}`, report }))).join('\n');
}

test('the status of a cluster names the next step of an upgrade, and whom it waits for', () => {
  expect(shown(OLD, OLD)).toBe('Features supported by all nodes: those of release 0.1.0');
  expect(shown(OPEN, OLD, OLD)).toContain('waiting for the new release on n2, n3 (for finalize)');
  expect(shown(OPEN, OPEN)).toContain('nodes can still be downgraded');
  expect(shown(OPEN, undefined)).toContain('`kvctl cluster finalize` when n2 can be reached');
  expect(shown(NEEDED, OPEN)).toContain('no longer possible');
  expect(shown(FINAL, OPEN)).toContain('no longer possible');
  expect(shown(FINAL, FINAL)).toBe('Features supported by all nodes: finalize');
});

test('the status promises no way back while a node is silent, which may have begun to finalize', () => {
  expect(shown(OPEN, OPEN, undefined)).not.toContain('can still be downgraded');
});

test('the status says that there is no way back even while a node runs the earlier release', () => {
  expect(shown(NEEDED, NEEDED, OLD)).toMatch(/new release on n3.*no longer possible/);
  expect(shown(FINAL, FINAL, OLD)).toMatch(/new release on n3.*no longer possible/);
  expect(shown(OPEN, OPEN, OLD)).not.toContain('no longer possible');
});

test('a node of an earlier release is rejected only by the nodes that have begun to finalize', () => {
  const nodes = [NEEDED, OPEN, OLD, undefined].map((report, at) => ({ id: `n${at + 1}`, report }));
  expect(nodes.map((node) => explainRejection(node, nodes)?.sentence)).toEqual([
    undefined,
    undefined,
    expect.stringMatching(/^n3 is rejected by n1: .*\(finalize\)/),
    undefined,
  ]);
});
