import { isWrite, type History } from '../clients/history.js';
import { stampOf, type Evidence, type Violation } from './evidence.js';

/**
 * Law `retries-apply-once`. A client may send a write many times, through different nodes. The
 * write must still reach the disks under only one stamp.
 */
export function checkRetries(history: History, evidence: Evidence): Violation[] {
  const applied = new Set(
    evidence.stored.map(({ key, version }) => `${key}@${stampOf(key, version, evidence)}`),
  );
  const violations: Violation[] = [];
  for (const entry of history) {
    if (!isWrite(entry)) continue;
    const versions = (entry.stamps ?? []).filter((stamp) => applied.has(`${entry.key}@${stamp}`));
    if (versions.length > 1) {
      const problem = `applied under ${versions.length} versions: ${versions.join(' and ')}`;
      violations.push({ law: 'retries-apply-once', key: entry.key, problem, entries: [entry] });
    }
  }
  return violations;
}
