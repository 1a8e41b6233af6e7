import type { History } from '../history.js';
import type { Evidence } from './evidence.js';

/**
 * A round that finds no record and changes nothing stores a tombstone, whose version is the
 * tombstone GC horizon. No client has sent that version. The laws take such a tombstone for no
 * record at all, so it can neither count as a write nor stand in for one that was lost.
 */
export function withoutAbsences(history: History, evidence: Evidence): [History, Evidence] {
  const absences = new Set(evidence.stored.filter(({ isAbsence }) => isAbsence).map(nameOf));
  const seen = history.map((entry) => {
    const { minVersion = '', version = '', ...rest } = entry;
    if (entry.op !== 'get' || !absences.has(nameOf(entry)) || version < minVersion) return entry;
    return { ...rest, version: '' };
  });
  const copies = Array.from(evidence.copies, ([node, held]) => {
    const records = [...held].filter(([, record]) => !absences.has(nameOf(record)));
    return [node, new Map(records)] as const;
  });
  const stored = evidence.stored.filter(({ isAbsence }) => isAbsence !== true);
  return [seen, { ...evidence, stored, copies: new Map(copies) }];
}

function nameOf({ key, version }: { key: string; version?: string | undefined }): string {
  return `${key}@${version}`;
}
