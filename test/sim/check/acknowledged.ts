import { DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { parseVersion } from '../../../src/core/records/version.js';
import { isWrite, type History, type HistoryEntry } from '../clients/history.js';
import { laterOf, type Evidence, type Violation } from './evidence.js';
import { replicasIn, shareIn, survivesLoss } from './levels.js';

/**
 * Law `no-lost-writes`. When a write is acknowledged, as many replicas as its level requires have
 * that version or a newer one on disk. At the end of the run, some node still has such a version,
 * or has dropped it under the tombstone GC horizon.
 *
 * A disk may damage one copy of a key. For such a key, only writes that were on two or more
 * replicas must survive. If disks were lost, only writes that a majority had must survive.
 */
export function checkAcknowledged(history: History, evidence: Evidence): Violation[] {
  const violations: Violation[] = [];
  for (const entry of history) {
    if (!isWrite(entry) || entry.status !== 'ok') continue;
    const { key, version = '' } = entry;

    const share = shareIn(evidence, key, entry.level, entry.zone);
    if (!evidence.changed && entry.holders !== undefined && entry.holders < share.count) {
      const problem = `acknowledged at ${entry.level} with ${share.count} replicas needed, and on the disk of ${entry.holders}`;
      violations.push({ law: 'no-lost-writes', key, problem, entries: [entry] });
    }
    if (evidence.forgot && !survivesLoss(share, replicasIn(evidence, key))) continue;
    if (evidence.everDamaged.has(key) && share.count < 2) continue;
    const newest = newestCopy(key, evidence);
    const isOfMinority = share.count <= replicasIn(evidence, key) / 2;
    if (isOfMinority && newest < version && isReplacedByRound(entry, newest, history, evidence))
      continue;
    if (newest < version) {
      const problem = `acknowledged with version ${version}, and in the end the newest copy is ${newest || 'none'}`;
      violations.push({ law: 'no-lost-writes', key, problem, entries: [entry] });
    }
  }
  return violations;
}

/**
 * A write that meets a version from a wrong clock on some replica continues as a round, whose
 * ballot exceeds that version. If the round's majority lacks that version, the write keeps its own,
 * lower one. Returns whether `write` has a version from a wrong clock, and a later or concurrent
 * write has replaced it that way.
 */
function isReplacedByRound(
  write: HistoryEntry,
  newest: string,
  history: History,
  { startWallMs, stored }: Evidence,
): boolean {
  const aheadMs = (parseVersion(write.version ?? '')?.wallMs ?? 0) - startWallMs - write.returnMs;
  if (aheadMs <= DEFAULT_MAX_DRIFT_MS) return false;
  const laterWrites = history.filter(
    (other) => isWrite(other) && other.key === write.key && other.return > write.call,
  );
  return stored.some(
    ({ key, version, ballot = '' }) =>
      key === write.key &&
      ballot > (write.version ?? '') &&
      version <= newest &&
      laterWrites.some(({ stamps }) => stamps?.includes(version)),
  );
}

function newestCopy(key: string, evidence: Evidence): string {
  let newest = evidence.dropped.get(key) ?? '';
  for (const copies of evidence.copies.values()) {
    newest = laterOf(newest, copies.get(key)?.version ?? '');
  }
  return newest;
}
