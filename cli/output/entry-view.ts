// Converts stored entries to the plain objects that kvctl prints with `-o json` and `-o jsonl`.
// Their fields are documented in cli/README.md.

import { formatVersion, type Version } from '../../src/core/records/version.js';
import type { WatchChange } from '../../src/client/api/types/watches.js';
import type { Entry, Written } from '../../src/index.js';
import { bytesToJson } from './byte-text.js';
import { receiptView } from './failure.js';

/** Converts an entry. `receipt`, if present, lists each replica's response. */
export function entryView(entry: Entry<Uint8Array | undefined>) {
  const { key, value, receipt } = entry;
  return {
    key: bytesToJson(key),
    value: value && bytesToJson(value),
    ...versionAndTimesView(entry),
    receipt: receipt && receiptView(receipt),
  };
}

/** Converts a watch event. */
export function changeView(change: WatchChange<Uint8Array | undefined>) {
  const { type } = change;
  if (type === 'resolved') return { type, at: formatIsoTime(change.atMs) };
  if (type === 'reset') return { type };
  return { type, ...entryView(type === 'put' ? change : { ...change, value: undefined }) };
}

/** Returns the version, write time and expiry time, which are printed for entries and writes. */
export function versionAndTimesView({ version, expiresAtMs }: Entry<unknown> | Written) {
  const expiresAt = expiresAtMs === undefined ? undefined : formatIsoTime(expiresAtMs);
  return { version: formatVersion(version), writtenAt: writtenAt(version), expiresAt };
}

/** Formats the time of a write, according to the writer's clock. */
export function writtenAt(version: Version): string {
  return formatIsoTime(version.wallMs);
}

/**
 * Formats a Unix time in milliseconds as ISO 8601, or as a plain number if it is beyond the range
 * of `Date`.
 */
export function formatIsoTime(wallMs: number): string {
  const date = new Date(wallMs);
  return Number.isNaN(date.getTime()) ? `${wallMs} ms` : date.toISOString();
}
