import { invalidArgument } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';

/**
 * Converts a library's time to live into a valid `ttlMs` write option. The adapters need this
 * because libraries also pass fractional, negative and very large durations.
 */
export function toTtlOption(ms: number): { readonly ttlMs: number } {
  return { ttlMs: Math.min(Math.max(Math.ceil(ms), 1), MAX_TTL_MS) };
}

/**
 * Like {@link toTtlOption} for keyv and unstorage, where 0 or no `ttl` means no expiry. `unitMs` is
 * the unit of `ttl`.
 */
export function parseCacheTtl(ttl: number | undefined, unitMs = 1): { readonly ttlMs?: number } {
  const ms = (ttl ?? 0) * unitMs;
  if (Number.isNaN(ms)) throw invalidArgument('ttl', `must be a number, got ${String(ttl)}`);
  return ms === 0 ? {} : toTtlOption(ms);
}
