import { formatVersion, type Version } from '../../src/core/records/version.js';
import type { Entry, Written } from '../../src/index.js';
import { bytesToJson } from './byte-text.js';
import { receiptView } from './failure.js';

/** An entry in machine output. Documented in cli/README.md. */
export function entryView(entry: Entry<Uint8Array | undefined>) {
  const { key, value, receipt } = entry;
  return {
    key: bytesToJson(key),
    value: value && bytesToJson(value),
    ...timesView(entry),
    receipt: receipt && receiptView(receipt),
  };
}

export function timesView({ version, expiresAtMs }: Entry<unknown> | Written) {
  const expiresAt = expiresAtMs === undefined ? undefined : isoTime(expiresAtMs);
  return { version: formatVersion(version), writtenAt: writtenAt(version), expiresAt };
}

/** The time of a write, by the clock of its writer. */
export function writtenAt(version: Version): string {
  return isoTime(version.wallMs);
}

/** ISO 8601 with milliseconds, or the number itself if it is beyond the range of dates. */
export function isoTime(wallMs: number): string {
  const date = new Date(wallMs);
  return Number.isNaN(date.getTime()) ? `${wallMs} ms` : date.toISOString();
}
