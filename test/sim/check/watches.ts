import type { Change } from '../../../src/client/api/types/watches.js';
import { formatVersion, parseVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Step } from '../../features/transactions/laws.js';
import type { FoundEntry, History, HistoryEntry } from '../clients/history.js';
import { tokenOf } from '../clients/recorded-client.js';
import type { Evidence, Violation } from './evidence.js';
import type { Law } from './laws.js';

interface KeyEvent {
  readonly type: 'put' | 'delete';
  readonly key: string;
  /** Empty for a delete whose version was forgotten. */
  readonly version: string;
  readonly value?: string;
  readonly expires?: boolean;
}

/** `atMs` is on the time scale of the history. */
export type WatchEvent =
  KeyEvent | { readonly type: 'reset' } | { readonly type: 'resolved'; readonly atMs: number };

/** All events that one watcher received, across all its watches. */
export interface WatchLog {
  readonly prefix: string;
  readonly events: readonly WatchEvent[];
  /**
   * What a QUORUM scan found after the last change. Absent if no scan was made. `mayBeGone` means
   * that the value may have expired by the clock of some node.
   */
  readonly scanned?: readonly (FoundEntry & { readonly mayBeGone?: boolean })[] | undefined;
}

/** `startWallMs` is the latest time that a node's clock showed when the history began. */
export function eventOf(change: Change<string>, startWallMs: number): WatchEvent {
  const { type } = change;
  if (type === 'reset') return { type };
  if (type === 'resolved') return { type, atMs: change.atMs - startWallMs };
  const key = change.keyText;
  const version = change.version.wallMs === 0 ? '' : formatVersion(change.version);
  if (type === 'delete') return { type, key, version };
  return {
    type,
    key,
    version,
    value: tokenOf(change.value),
    expires: change.expiresAtMs !== undefined,
  };
}

/**
 * Checks a watcher's events against the `watch-*` laws. Reports at most one violation per law and
 * key. `steps` are the recorded transactions.
 */
export function checkWatch(
  log: WatchLog,
  history: History,
  evidence: Pick<Evidence, 'stored' | 'dropped'>,
  steps: readonly Step[] = [],
): Violation[] {
  const violations = new Map<string, Violation>();
  const broke = (law: Law, key: string, problem: string, ...entries: HistoryEntry[]): void => {
    if (!violations.has(law + key)) violations.set(law + key, { law, key, problem, entries });
  };
  const facts = new Facts(log, history, evidence);
  const held = new Map<string, KeyEvent>();
  for (const event of log.events) {
    if (event.type === 'reset') held.clear();
    else if (event.type === 'resolved') {
      for (const { token, writes, version = '', returnMs = Infinity } of steps) {
        for (const key of returnMs < event.atMs ? writes : []) {
          if (key.startsWith(log.prefix) && (held.get(key)?.version ?? '') < version)
            broke('watch-resolved', key, `at ${event.atMs.toFixed(1)} ms it lacks ${token}`);
        }
      }
      for (const entry of facts.acknowledged) {
        const has = held.get(entry.key);
        if (entry.returnMs >= event.atMs || facts.isUpToDate(has, entry)) continue;
        broke(
          'watch-resolved',
          entry.key,
          `at ${event.atMs.toFixed(1)} ms it has ${describe(has)}`,
          entry,
        );
      }
    } else {
      const { key } = event;
      const before = held.get(key);
      const version = event.version || (before?.version ?? '');
      if (version < (before?.version ?? ''))
        broke('watch-monotonic', key, `${describe(event)} after ${describe(before)}`);
      if (!key.startsWith(log.prefix) || !facts.explains(event))
        broke('watch-genuine', key, describe(event));
      held.set(key, { ...event, version });
    }
  }
  if (log.scanned === undefined) return [...violations.values()];
  for (const { key, value, version, mayBeGone = false } of log.scanned) {
    const has = held.get(key);
    held.delete(key);
    if (has?.type === 'put' ? has.version === version && has.value === value : mayBeGone) continue;
    broke('watch-complete', key, `it has ${describe(has)}, and the scan found ${value} ${version}`);
  }
  for (const has of held.values()) {
    if (has.type === 'put' && has.expires !== true)
      broke('watch-complete', has.key, `it has ${describe(has)}, and the scan found nothing`);
  }
  return [...violations.values()];
}

function describe(event: KeyEvent | undefined): string {
  return event === undefined ? 'nothing' : `${event.value ?? 'a delete'} ${event.version}`;
}

/** What the history and the disks say about the watched keys, independently of the watcher. */
class Facts {
  /** Writes that a majority acknowledged, and reads that show what a majority held. */
  readonly acknowledged: readonly HistoryEntry[];
  readonly #keys: ReadonlySet<string>;
  /** The write of each value. No two writes have the same value. */
  readonly #writes = new Map<string | undefined, HistoryEntry>();
  /** The versions under which each value reached a disk. */
  readonly #versions = new Map<string | undefined, string[]>();
  /** For each key with stored records, the newest version that is a delete or has a TTL. */
  readonly #gone = new Map<string, string>();
  /** The `key@version` of each tombstone that means only that a round found no record. */
  readonly #absences = new Set<string>();
  /** When each value expires, by `key@version`. */
  readonly #expiries = new Map<string, number>();
  readonly #dropped: Evidence['dropped'];

  constructor(
    { prefix }: WatchLog,
    history: History,
    { stored, dropped }: Pick<Evidence, 'stored' | 'dropped'>,
  ) {
    this.#dropped = dropped;
    this.#keys = new Set(history.map(({ key }) => key));
    this.acknowledged = history.filter(
      ({ key, status, level, swapped }) =>
        key.startsWith(prefix) &&
        status === 'ok' &&
        swapped !== false &&
        ['QUORUM', 'ALL', 'LINEARIZABLE'].includes(level),
    );
    for (const entry of history) {
      if (entry.op !== 'get' && entry.value !== undefined) this.#writes.set(entry.value, entry);
    }
    for (const { key, value, version, tombstone, expiresAtMs, isAbsence } of stored) {
      if (isAbsence === true) this.#absences.add(`${key}@${version}`);
      if (expiresAtMs !== undefined) this.#expiries.set(`${key}@${version}`, expiresAtMs);
      if (value !== undefined)
        this.#versions.set(value, [...(this.#versions.get(value) ?? []), version].sort());
      const gone = this.#gone.get(key) ?? '';
      this.#gone.set(
        key,
        (tombstone || expiresAtMs !== undefined) && version > gone ? version : gone,
      );
    }
  }

  /** Whether the watcher has what the operation wrote or read, or something newer. */
  isUpToDate(has: KeyEvent | undefined, entry: HistoryEntry): boolean {
    const needed = entry.version ?? this.#versions.get(entry.value)?.[0] ?? '';
    if (needed === formatVersion(ZERO_VERSION)) return true;
    // A scan leaves out what is deleted or has expired.
    if (has === undefined) return (this.#gone.get(entry.key) ?? needed) >= needed;
    // That version is a tombstone GC horizon, not a write. It shows only that the key was gone.
    if (this.#absences.has(`${entry.key}@${needed}`) && this.#isGoneAt(has, needed)) return true;
    if (has.type === 'delete')
      return has.version >= needed || (this.#dropped.get(entry.key) ?? '') >= needed;
    // The history has no versions of LINEARIZABLE writes, but their order is that of real time.
    const write = this.#writes.get(has.value);
    const areOrdered =
      entry.op !== 'get' &&
      entry.level === 'LINEARIZABLE' &&
      write?.level === 'LINEARIZABLE' &&
      write.status === 'ok';
    return has.version >= needed && !(areOrdered && write.return < entry.call);
  }

  /** Whether some write accounts for the event. */
  explains({ type, key, value, version }: KeyEvent): boolean {
    if (type === 'delete') return version <= (this.#gone.get(key) ?? version);
    // Locks and counters are not in the history.
    if (!this.#keys.has(key)) return this.#versions.get(value)?.includes(version) === true;
    const write = this.#writes.get(value);
    return write?.key === key && write.status !== 'fail' && write.swapped !== false;
  }

  #isGoneAt({ type, key, version }: KeyEvent, horizon: string): boolean {
    const expiresAtMs = this.#expiries.get(`${key}@${version}`) ?? Infinity;
    return type === 'delete' || expiresAtMs <= (parseVersion(horizon)?.wallMs ?? 0);
  }
}
