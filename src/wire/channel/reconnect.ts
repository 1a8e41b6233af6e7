import { backoffMs, type Backoff } from '../../core/load/backoff.js';

export const LAST_RETRY_MS = 2_000;
const USUAL: Backoff = { baseMs: 50, maxMs: LAST_RETRY_MS };
/** Each attempt costs the node a handshake. Clients that retried quickly would keep it full. */
const IF_FULL: Backoff = { baseMs: 2_000, maxMs: 8_000 };

/** How long to wait after so many failed attempts in a row. `fraction` is random, from 0 to 1. */
export function reconnectDelayMs(failures: number, isFull: boolean, fraction: number): number {
  if (isFull) return backoffMs(IF_FULL, failures, fraction);
  return backoffMs(USUAL, failures, 0.5 + fraction / 2);
}
