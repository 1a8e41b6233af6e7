// A node reports the features that it `knows`, those that it `needs` its peers to know, those that
// are `final`, and those that are `pending` until `finalize` runs. A report of undefined stands
// for an unreachable node.

import { expect, test } from 'vitest';
import { describeUpgrade, explainRejection } from '../../../cli/admin/upgrade-view.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

// The status of a node at each step of an upgrade: with the old release, with the new release,
// after `finalize` has begun, and after it is complete.
/** The only new feature here is the one that is itself named `finalize`. */
const FEATURES = ['finalize'];
const OLD = { ...STATUS, upgrade: { knows: [], needs: [], final: [], pending: [] } };
const UPGRADED = { ...OLD, upgrade: { knows: FEATURES, needs: [], final: [], pending: FEATURES } };
const FINALIZING = { ...OLD, upgrade: { ...UPGRADED.upgrade, needs: FEATURES } };
const FINALIZED = { ...OLD, upgrade: { ...FINALIZING.upgrade, final: FEATURES, pending: [] } };

function describeNodes(...reports: (NodeStatusReport | undefined)[]): string {
  return describeUpgrade(reports.map((report, at) => ({ id: `n${at + 1}`, report }))).join('\n');
}

test('the status of a cluster names the next step of an upgrade, and whom it waits for', () => {
  expect(describeNodes(UPGRADED, OLD, OLD)).toContain(
    'waiting for the new release on n2, n3 (for finalize)',
  );
  expect(describeNodes(UPGRADED, UPGRADED)).toContain('nodes can still be downgraded');
  expect(describeNodes(UPGRADED, undefined)).toContain(
    '`kvctl cluster finalize` when n2 can be reached',
  );
  expect(describeNodes(FINALIZING, UPGRADED)).toContain('no longer possible');
  expect(describeNodes(FINALIZED, UPGRADED)).toContain('no longer possible');
  expect(describeNodes(FINALIZED, FINALIZED)).toBe('Features supported by all nodes: finalize');
});

test('the status does not promise a downgrade while a node is unreachable, because that node may have begun to finalize', () => {
  expect(describeNodes(UPGRADED, UPGRADED, undefined)).not.toContain('can still be downgraded');
});

test('once finalizing has begun, the status rules out a downgrade even if a node still runs the earlier release', () => {
  expect(describeNodes(FINALIZING, FINALIZING, OLD)).toMatch(
    /new release on n3.*no longer possible/,
  );
  expect(describeNodes(FINALIZED, FINALIZED, OLD)).toMatch(/new release on n3.*no longer possible/);
  expect(describeNodes(UPGRADED, UPGRADED, OLD)).not.toContain('no longer possible');
});

test('a node of an earlier release is rejected only by the nodes that have begun to finalize', () => {
  const nodes = [FINALIZING, UPGRADED, OLD, undefined].map((report, at) => ({
    id: `n${at + 1}`,
    report,
  }));
  expect(nodes.map((node) => explainRejection(node, nodes)?.sentence)).toEqual([
    undefined,
    undefined,
    expect.stringMatching(/^n3 is rejected by n1: .*\(finalize\)/),
    undefined,
  ]);
});
