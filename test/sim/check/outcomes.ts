import { isWrite, type History } from '../clients/history.js';
import { stampOf, type Evidence, type Violation } from './evidence.js';

/**
 * Law `failures-have-no-effect`. A write with the outcome `none` never reaches a disk, before or
 * after the answer.
 */
export function checkOutcomes(history: History, evidence: Evidence): Violation[] {
  const applied = new Map(
    evidence.stored.map((one) => [`${one.key}@${stampOf(one.key, one.version, evidence)}`, one]),
  );
  const violations: Violation[] = [];
  for (const entry of history) {
    if (!isWrite(entry) || entry.status !== 'fail') continue;
    for (const stamp of entry.stamps ?? []) {
      const record = applied.get(`${entry.key}@${stamp}`);
      if (record === undefined) continue;
      const problem = `answered none, and ${record.node} stored it as ${stamp}`;
      violations.push({
        law: 'failures-have-no-effect',
        key: entry.key,
        problem,
        entries: [entry],
      });
    }
  }
  return violations;
}
