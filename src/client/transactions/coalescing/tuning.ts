import { ROUND_BACKOFF } from '../../../core/load/tuning.js';

/**
 * Concurrent `atomic` calls or transactions run their callbacks one after another, as a group. Once
 * the callbacks have run for this long, no further callback starts in the same group, so that
 * callbacks do not block the event loop.
 */
export const CALLBACK_SLICE_MS = 25;
/**
 * The backoff after a transaction conflict. It has the same maximum as the backoff between Paxos
 * rounds, but starts higher, because a commit takes longer than one round.
 */
export const CONFLICT_BACKOFF = { baseMs: 8, maxMs: ROUND_BACKOFF.maxMs };
