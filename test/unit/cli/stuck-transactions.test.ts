// Tests what `kvctl doctor` says about keys that a transaction has locked for too long.

import { expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { checkLoad } from '../../../cli/admin/findings/load-findings.js';
import { STATUS } from '../../support/fake-node.js';

/**
 * Returns doctor's finding about n1, whose oldest lock has this age. `obstacle` is why n1 cannot
 * unlock its keys, or empty. `states` has one entry per node, undefined if it does not respond.
 */
function diagnose(oldestIntentMs: number, obstacle: string, states: (string | undefined)[]) {
  const transactions = { committed: 0, lost: 0, aborted: 0, intents: 2, oldestIntentMs, obstacle };
  const nodes = states.map((state, index) => ({
    id: `n${index + 1}`,
    report: state && { ...STATUS, state, ...(index === 0 && { transactions }) },
  }));
  const findings = [...checkLoad({ nodes } as unknown as ClusterStatus)];
  return findings.find(({ trouble }) => trouble === 'transaction-stuck');
}

test('doctor reports within seconds why keys cannot be unlocked, and says that a missing node is urgent', () => {
  expect(diagnose(1_500, 'it depends on n3', ['serving', 'serving', undefined])).toMatchObject({
    sentence: expect.stringMatching(/Reads and writes .* it depends on n3/),
    advice: expect.stringMatching(/^Bring n3 back now.* 30 s .*acknowledged/),
  });
});

test('doctor advises making nodes writable, not bringing them back, if they respond but cannot write', () => {
  const { advice } =
    diagnose(1_500, 'the disk failed', ['read-only', 'read-only', 'serving']) ?? {};
  expect(advice).toMatch(/^Make n1, n2 accept writes again/);
});

test('doctor reports locked keys without a known cause only after ten seconds', () => {
  expect(diagnose(5_000, '', ['serving'])).toBeUndefined();
  expect(diagnose(11_000, '', ['serving'])?.advice).toContain('reach each other');
});
