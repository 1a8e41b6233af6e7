import { ROUND_BACKOFF } from '../../../core/load/tuning.js';

/**
 * Once the application's `atomic` or transaction callbacks have run for this long, no further
 * callback starts in the same group, so that callbacks do not block the event loop.
 */
export const CALLBACK_SLICE_MS = 25;
/** The backoff after a transaction conflict. A commit takes longer than one Paxos round. */
export const CONFLICT_BACKOFF = { baseMs: 8, maxMs: ROUND_BACKOFF.maxMs };
