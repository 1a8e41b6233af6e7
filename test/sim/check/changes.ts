import {
  isRoundKey,
  isWrite,
  observationsOf,
  type History,
  type HistoryEntry,
} from '../clients/history.js';
import { laterOf, type Evidence, type Violation } from './evidence.js';

/** A version that a key had when the operation ended. */
interface Known {
  readonly version: string;
  readonly entry: HistoryEntry;
}

/**
 * Law `monotonic-reads`. A majority holds whatever was read or acknowledged at QUORUM, ALL or
 * LINEARIZABLE. So later reads at these levels must find that version or a newer one.
 *
 * A CASPaxos round can give a record a new version without changing its value. So this law compares
 * the version of the last change, which is the one that users see.
 */
export function checkChanges(history: History, evidence: Evidence): Violation[] {
  const ofMajorities = history.filter(({ level }) => isOfMajority(level));
  const reads = observationsOf(ofMajorities, evidence.roundKeys).filter(({ key }) =>
    isRoundKey(key),
  );
  const known = new Map<string, Known[]>(evidence.roundKeys.map((key) => [key, []]));
  for (const { entry, key, version } of reads) {
    if (version !== undefined) known.get(key)?.push({ version, entry });
  }
  for (const entry of ofMajorities) {
    const { key, op, status, version } = entry;
    const isChange = isWrite(entry) || op === 'cas';
    if (isChange && status === 'ok' && version !== undefined)
      known.get(key)?.push({ version, entry });
  }
  return [...known].flatMap(([key, all]) => {
    // An empty read has no version. It counts as the newest dropped tombstone of the key.
    const absence = evidence.dropped.get(key) ?? '';
    return checkKey(key, all, absence);
  });
}

function isOfMajority(level: HistoryEntry['level']): boolean {
  return level === 'QUORUM' || level === 'ALL' || level === 'LINEARIZABLE';
}

/** Checks one key in time order, and tracks the newest version known so far. */
function checkKey(key: string, all: readonly Known[], absence: string): Violation[] {
  const ended = all.toSorted((a, b) => a.entry.return - b.entry.return);
  const reads = all
    .filter(({ entry }) => entry.op === 'get' || entry.op === 'scan')
    .toSorted((a, b) => a.entry.call - b.entry.call);
  const violations: Violation[] = [];
  let newest: Known | undefined;
  let at = 0;
  for (const { version, entry } of reads) {
    for (; at < ended.length; at++) {
      const next = ended[at] as Known;
      if (next.entry.return > entry.call) break;
      if (next.version > (newest?.version ?? '')) newest = next;
    }
    const found = version === '' ? absence : version;
    if (newest === undefined || laterOf(found, newest.version) === found) continue;
    const problem = `read ${version || 'nothing'}, though ${newest.version} was known before it began`;
    violations.push({ law: 'monotonic-reads', key, problem, entries: [newest.entry, entry] });
  }
  return violations;
}
