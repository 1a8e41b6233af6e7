import { DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { parseVersion } from '../../../src/core/records/version.js';
import { isWrite, type History } from '../clients/history.js';
import { stampOf, type Evidence, type Violation } from './evidence.js';

/**
 * Law `writable-after-skew`. Once all clocks are right and all replicas equal, a new write must
 * take effect. It must not fail, and no write with a stamp ahead of all clocks may hide it. As
 * always, a write stamped within the allowed drift may hide it, even if that write was later given
 * a higher version.
 *
 * A key with a damaged record may have to wait for its repair, so the law skips such keys.
 */
export function checkWritable(history: History, evidence: Evidence): Violation[] {
  const violations: Violation[] = [];
  for (const entry of history) {
    const { key, status, callMs, shadowedBy = '' } = entry;
    if (!isWrite(entry) || callMs < evidence.settledMs || evidence.everDamaged.has(key)) continue;
    const stamp = parseVersion(stampOf(key, shadowedBy, evidence));
    // The coordinator may judge the stamp at any time until it responds.
    const aheadMs = (stamp?.wallMs ?? 0) - evidence.startWallMs - entry.returnMs;
    let problem: string | undefined;
    if (status !== 'ok') problem = 'was refused';
    else if (aheadMs > DEFAULT_MAX_DRIFT_MS) problem = `hidden by ${shadowedBy}, which is ahead`;
    if (problem !== undefined)
      violations.push({ law: 'writable-after-skew', key, problem, entries: [entry] });
  }
  return violations;
}
