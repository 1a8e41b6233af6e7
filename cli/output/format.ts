// Formats durations, sizes, counts and lists for kvctl's human-readable output, and parses the
// durations and times that users type.

const UNIT_MS: Record<string, number> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * Parses `500ms`, `5s`, `1.5m`, `2h` or `7d`. Returns undefined for anything else, including a
 * number without a unit.
 */
export function parseDurationMs(text: string): number | undefined {
  const match = /^(\d{1,9}(?:\.\d{1,3})?)(ms|s|m|h|d)$/.exec(text.trim());
  if (match === null) return undefined;
  const [, amount = '', unit = ''] = match;
  return Math.round(Number(amount) * (UNIT_MS[unit] as number));
}

const ISO_TIME = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(?:Z|[+-]\d\d:\d\d)$/;

/** Returns undefined for an invalid time. Date.parse alone would accept February 30 as March 2. */
export function parseIsoTime(text: string): number | undefined {
  const day = ISO_TIME.exec(text)?.[1];
  const timeMs = day === undefined ? Number.NaN : Date.parse(text);
  const isValidDate =
    !Number.isNaN(timeMs) && new Date(`${day}T00:00Z`).toISOString().startsWith(`${day}`);
  return isValidDate ? timeMs : undefined;
}

/** Formats a duration as `850 ms`, `12 s`, `3 min 20 s` or `2 h 5 min`. */
export function formatDuration(durationMs: number): string {
  if (durationMs < 1_000) return `${Math.round(durationMs)} ms`;
  const seconds = Math.round(durationMs / 1_000);
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return formatTwoUnits(minutes, 'min', seconds % 60, 's');
  const hours = Math.floor(minutes / 60);
  if (hours < 48) return formatTwoUnits(hours, 'h', minutes % 60, 'min');
  return formatTwoUnits(Math.floor(hours / 24), 'd', hours % 24, 'h');
}

function formatTwoUnits(amount: number, unit: string, rest: number, restUnit: string): string {
  return rest === 0 ? `${amount} ${unit}` : `${amount} ${unit} ${rest} ${restUnit}`;
}

/** Formats milliseconds with one decimal: `0.4 ms`, `-800.0 ms`. Negative zero becomes `0.0 ms`. */
export function formatMs(ms: number): string {
  return `${(Math.round(ms * 10) / 10 || 0).toFixed(1)} ms`;
}

/** Formats a size as `999 B`, `12.3 KiB` or `4.0 GiB`. */
export function formatBytes(bytes: number): string {
  let amount = bytes;
  for (const unit of ['B', 'KiB', 'MiB', 'GiB']) {
    if (amount < 1_024) return unit === 'B' ? `${amount} B` : `${amount.toFixed(1)} ${unit}`;
    amount /= 1_024;
  }
  return `${amount.toFixed(1)} TiB`;
}

/** Formats a count with thousands separators: `171,075`. */
export function formatCount(count: number): string {
  // Avoid `toLocaleString`, whose first call takes a quarter of the run time of `kvctl get`.
  return String(Math.round(count)).replaceAll(/\B(?=(?:\d{3})+$)/g, ',');
}

/** Formats a list as `n1`, `n1 and n2` or `n1, n2, n3 and 96 more`. */
export function joinNames(names: readonly string[]): string {
  const shown = names.length > 4 ? [...names.slice(0, 3), `${names.length - 3} more`] : names;
  return shown.length < 2 ? shown.join() : `${shown.slice(0, -1).join(', ')} and ${shown.at(-1)}`;
}

/** Formats a count with its noun: `1 record`, `2,000 records`. */
export function formatItems(count: number, item: string): string {
  return `${formatCount(count)} ${item}${count === 1 ? '' : 's'}`;
}

export function computeRatePerSecond(count: number, durationMs: number): number {
  return Math.round((count / Math.max(durationMs, 1)) * 1_000);
}
