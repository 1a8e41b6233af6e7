import { DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { parseVersion } from '../../../src/core/records/version.js';
import { isWrite, observationsOf, type History, type HistoryEntry } from '../clients/history.js';
import type { Evidence, Violation } from './evidence.js';

/** If a node's last stamp is this far ahead of its wall clock, that clock was set back. */
const LEFT_BEHIND_MS = DEFAULT_MAX_DRIFT_MS / 2;

/**
 * Law `unique-versions` has three parts:
 *
 * - No two writes are sent under the same version, whoever stamped them.
 * - A node's stamps increase, even across restarts, because its disk stores a bound for its clock.
 *   They may go back only if it loses that disk, or its wall clock is set back below its stamps.
 * - An SDK stamps a write above every version that it had read or written when the write began.
 */
export function checkVersions(history: History, evidence: Evidence): Violation[] {
  const violations: Violation[] = [];
  const issued = new Map<string, HistoryEntry>();
  for (const entry of history) {
    if (!isWrite(entry)) continue;
    for (const stamp of entry.stamps ?? []) {
      const other = issued.get(stamp);
      if (other !== undefined) {
        const problem = `version ${stamp} was given to two writes`;
        violations.push({
          law: 'unique-versions',
          key: entry.key,
          problem,
          entries: [other, entry],
        });
      }
      issued.set(stamp, entry);
    }
  }
  const latest = new Map<string, string>();
  for (const { node, disk, wallMs, setBackToMs = Infinity, version } of evidence.nodeStamps) {
    const clock = `${node} on disk ${disk}`;
    const before = latest.get(clock) ?? '';
    const aheadMs = (parseVersion(before)?.wallMs ?? 0) - wallMs;
    if (version <= before && aheadMs < LEFT_BEHIND_MS && !isReset(before, version, setBackToMs)) {
      const problem = `${node} stamped ${version} after ${before}`;
      violations.push({ law: 'unique-versions', key: '', problem, entries: [] });
    }
    latest.set(clock, version);
  }
  // Nodes refuse stamps beyond the allowed drift, so a client cannot stamp above a version that is
  // so far ahead. The third part therefore applies only if clocks stayed within the drift.
  if (evidence.clocksSane) violations.push(...checkCauses(history, evidence));
  return violations;
}

/**
 * Whether a node may have reset its hybrid clock between these stamps, after its wall clock was set
 * back. The hybrid clock then gets a new writer id, and restarts `maxDriftMs` ahead of the wall clock.
 */
function isReset(before: string, after: string, setBackToMs: number): boolean {
  const [old, next] = [parseVersion(before), parseVersion(after)];
  if (old === undefined || next === undefined) return false;
  const hasNewWriter = old.writerHi !== next.writerHi || old.writerLo !== next.writerLo;
  return hasNewWriter && next.wallMs >= Math.floor(setBackToMs) + DEFAULT_MAX_DRIFT_MS;
}

function isStampedWrite(entry: HistoryEntry): boolean {
  return isWrite(entry) && entry.foreignStamp !== true;
}

/** Checks, in time order, that each client stamps above every version that it already knew. */
function checkCauses(history: History, evidence: Evidence): Violation[] {
  const seen = [
    ...observationsOf(history, evidence.keys).map(({ entry, version }) => ({ entry, version })),
    ...history
      .filter((entry) => isStampedWrite(entry) && entry.status === 'ok')
      .map((entry) => ({ entry, version: entry.version })),
  ].sort((a, b) => a.entry.return - b.entry.return);
  const writes = history
    .filter((entry) => isStampedWrite(entry) && (entry.stamps?.length ?? 0) > 0)
    .sort((a, b) => a.call - b.call);
  const known = new Map<string, { readonly version: string; readonly entry: HistoryEntry }>();
  const violations: Violation[] = [];
  let at = 0;
  for (const write of writes) {
    for (; at < seen.length; at++) {
      const { entry, version = '' } = seen[at] as (typeof seen)[number];
      if (entry.return > write.call) break;
      if (version > (known.get(entry.process)?.version ?? '')) {
        known.set(entry.process, { version, entry });
      }
    }
    const cause = known.get(write.process);
    const lowest = (write.stamps ?? []).reduce((a, b) => (a < b ? a : b));
    if (cause !== undefined && lowest <= cause.version) {
      const problem = `stamped ${lowest}, though its client knew ${cause.version} before`;
      violations.push({
        law: 'unique-versions',
        key: write.key,
        problem,
        entries: [cause.entry, write],
      });
    }
  }
  return violations;
}
