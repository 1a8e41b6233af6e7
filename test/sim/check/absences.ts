import type { History } from '../clients/history.js';
import { laterOf, type Evidence } from './evidence.js';

/**
 * A round that finds no record and changes nothing stores a tombstone, whose version is the
 * tombstone GC horizon. No client has sent that version. The laws treat such a tombstone as no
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

/**
 * Such a tombstone is dropped in time, like any other. That must not explain why an older write is
 * gone. So for its key, this counts only the drops of real deletes and of values that expire.
 */
export function droppedWithoutAbsences({ stored, dropped }: Evidence): Evidence['dropped'] {
  const real = new Map(dropped);
  for (const { key, isAbsence } of stored) if (isAbsence === true) real.delete(key);
  for (const { key, version, tombstone, expiresAtMs, isAbsence } of stored) {
    if (isAbsence === true || version > (dropped.get(key) ?? '')) continue;
    if (tombstone || expiresAtMs !== undefined)
      real.set(key, laterOf(real.get(key) ?? '', version));
  }
  return real;
}

function nameOf({ key, version }: { key: string; version?: string | undefined }): string {
  return `${key}@${version}`;
}
