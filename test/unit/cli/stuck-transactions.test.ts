import { expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { checkLoad } from '../../../cli/admin/findings/load-findings.js';
import { STATUS } from '../../support/fake-node.js';

/** Returns the finding for n1. A state of undefined stands for a node that does not respond. */
function diagnose(oldestIntentMs: number, obstacle: string, states: (string | undefined)[]) {
  const transactions = { committed: 0, lost: 0, aborted: 0, intents: 2, oldestIntentMs, obstacle };
  const nodes = states.map((state, index) => ({
    id: `n${index + 1}`,
    report: state && { ...STATUS, state, ...(index === 0 && { transactions }) },
  }));
  const findings = [...checkLoad({ nodes } as unknown as ClusterStatus)];
  return findings.find(({ trouble }) => trouble === 'transaction-stuck');
}

test('doctor reports an obstacle within seconds, and says that a missing node is urgent', () => {
  expect(diagnose(1_500, 'it depends on n3', ['serving', 'serving', undefined])).toMatchObject({
    sentence: expect.stringMatching(/Reads and writes .* it depends on n3/),
    advice: expect.stringMatching(/^Bring n3 back now.* 30 s .*acknowledged/),
  });
});

test('doctor asks for no missing node if the nodes only cannot write', () => {
  const { advice } =
    diagnose(1_500, 'the disk failed', ['read-only', 'read-only', 'serving']) ?? {};
  expect(advice).toMatch(/^Make n1, n2 accept writes again/);
});

test('doctor does not blame transactions in flight for an earlier obstacle', () => {
  expect(diagnose(20, 'it depends on n3', ['serving'])).toBeUndefined();
  expect(diagnose(5_000, '', ['serving'])).toBeUndefined();
  expect(diagnose(11_000, '', ['serving'])?.advice).toContain('reach each other');
});
