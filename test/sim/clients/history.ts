import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { ErrorCode } from '../../../src/core/errors.js';

/**
 * One operation as its client saw it. Versions are text (`formatVersion`), which sorts as versions
 * do; the empty text is below all of them: never written.
 */
export interface HistoryEntry {
  readonly index: number;
  readonly process: string;
  readonly op: 'get' | 'put' | 'delete' | 'scan' | 'cas';
  /** For a scan: the empty text. */
  readonly key: string;
  readonly level: Consistency;
  readonly zone: string;
  /** `fail`: it certainly did not happen. `unknown`: it may have, or may still. */
  readonly status: 'ok' | 'fail' | 'unknown';
  readonly code?: ErrorCode;
  /**
   * Milliseconds of true time. An operation that was never answered returns at the end of the run.
   */
  readonly callMs: number;
  readonly returnMs: number;
  /** Unique numbers that order calls and returns, also within one millisecond. */
  readonly call: number;
  readonly return: number;
  /** The value written or read; absent if there was none. Every write has a unique value. */
  readonly value?: string;
  /**
   * The stamp of a write, or the version that a read found, even of a tombstone. Absent if the
   * client cannot know it.
   */
  readonly version?: string;
  /** For a write: every stamp that was sent for it, in any attempt. */
  readonly stamps?: readonly string[];
  /** For a write: whether the node or the caller chose the stamp, instead of the SDK's clock. */
  readonly foreignStamp?: boolean;
  /** For a put that expires: how long after its stamp. */
  readonly ttlMs?: number;
  /** For a write: how many calls carried it to a node. */
  readonly attempts?: number;
  /** For a get: at least this version was asked for. */
  readonly minVersion?: string;
  /**
   * For a write: how many counted replicas had it, or a newer one, on disk when it was
   * acknowledged.
   */
  readonly holders?: number;
  /** The range of a scan and what it found, or what a lost compare-and-set found. */
  readonly range?: { readonly gte: string; readonly lt: string };
  readonly found?: readonly FoundEntry[];
  /** For a write: the newer version that hid it, or kept it out. */
  readonly shadowedBy?: string;
  /** The value that a compare-and-set expected, if any, and whether it matched. */
  readonly expected?: string;
  readonly swapped?: boolean;
}

export interface FoundEntry {
  readonly key: string;
  readonly value: string;
  readonly version: string;
}

export type History = readonly HistoryEntry[];

/** A read of one key, by whatever operation. */
export interface Observation {
  readonly entry: HistoryEntry;
  readonly key: string;
  /** Absent: nothing was there, and of a tombstone the version is not known. */
  readonly version: string | undefined;
  readonly value: string | undefined;
}

/**
 * Every successful read of a key: gets, and for each key that a scan covered what it found there.
 */
export function observationsOf(history: History, keys: readonly string[]): Observation[] {
  const observations: Observation[] = [];
  for (const entry of history) {
    if (entry.status !== 'ok') continue;
    if (entry.op === 'get') {
      const { key, version, value } = entry;
      observations.push({ entry, key, version, value });
    } else if (entry.op === 'scan') {
      const found = new Map(entry.found?.map((one) => [one.key, one]));
      const { gte = '', lt = '' } = entry.range ?? {};
      for (const key of keys) {
        if (key < gte || (lt !== '' && key >= lt)) continue;
        const one = found.get(key);
        observations.push({ entry, key, version: one?.version, value: one?.value });
      }
    }
  }
  return observations;
}

/** Whether only LINEARIZABLE workloads use the key. */
export function isRoundKey(key: string): boolean {
  return key.startsWith('lin/') || key.startsWith('mix/') || key.includes('quorate/');
}

/** Whether the operation is about such keys. */
export function isOfRounds({ key, range }: HistoryEntry): boolean {
  return isRoundKey(range === undefined ? key : range.gte);
}

export function isWrite(entry: HistoryEntry): boolean {
  return entry.op === 'put' || entry.op === 'delete';
}

/** One operation a line, for checkers outside this repository. */
export function toJsonLines(history: History): string {
  return history.map((entry) => `${JSON.stringify(entry)}\n`).join('');
}

export function fromJsonLines(text: string): HistoryEntry[] {
  return text
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as HistoryEntry);
}

/** An operation in one line, for people. */
export function describeEntry(entry: HistoryEntry): string {
  const { process, op, level, zone, status, code, callMs, returnMs } = entry;
  const what = entry.op === 'scan' ? describeRange(entry) : entry.key;
  const parts = [
    `#${entry.index} ${process} ${op} ${what}`,
    zone === '' ? level : `${level}(${zone})`,
    `${callMs.toFixed(1)}..${returnMs.toFixed(1)} ms`,
    code === undefined ? status : `${status} ${code}`,
  ];
  if (entry.value !== undefined) parts.push(`value ${entry.value}`);
  if (entry.op === 'cas')
    parts.push(`expected ${entry.expected ?? 'nothing'}: ${entry.swapped ? 'swapped' : 'not'}`);
  if (entry.shadowedBy !== undefined) parts.push(`shadowed by ${entry.shadowedBy}`);
  if (entry.version !== undefined) parts.push(`version ${entry.version || 'none'}`);
  if ((entry.stamps?.length ?? 0) > 1) parts.push(`stamps ${entry.stamps?.join(' ')}`);
  return parts.join(', ');
}

function describeRange(entry: HistoryEntry): string {
  const found = entry.found?.map(({ key, version }) => `${key}@${version}`).join(' ') ?? '';
  return `${entry.range?.gte ?? ''}..${entry.range?.lt ?? ''} [${found}]`;
}
