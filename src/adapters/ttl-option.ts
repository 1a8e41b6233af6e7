import { MAX_TTL_MS } from '../core/limits.js';

/**
 * Converts a library's time to live into a valid `ttlMs` write option. The adapters need this
 * because libraries also pass fractional, negative and very large durations.
 */
export function toTtlOption(ms: number): { readonly ttlMs: number } {
  return { ttlMs: Math.min(Math.max(Math.ceil(ms), 1), MAX_TTL_MS) };
}
