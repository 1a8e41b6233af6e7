// The numbers that steer load in the SDK. core/load/README.md has the rules, and
// core/load/tuning.ts the numbers that nodes share.

import { MAX_REMEMBERED } from '../core/paxos/dedup-table.js';

/** Requests in flight: enough to fill frames, and a quarter of what a node takes. */
export const REQUEST_WINDOW = { calls: 2_048, bytes: 16 * 1024 * 1024 };
/** LINEARIZABLE writes of one key in flight: as many as the key remembers for one writer. */
export const KEY_WINDOW = { calls: MAX_REMEMBERED, bytes: Infinity };
/** Waiters of one lock that are in the cluster's queue. Each costs the holder a round. */
export const LOCK_WINDOW = { calls: 4, bytes: Infinity };
/** Runs of one saga at once, by default. With fewer, shared commits would not be full. */
export const SAGA_RUNS = 64;
/** A step of a saga that takes longer waits outside the cluster. It gives up its place meanwhile. */
export const SAGA_HOLD_MS = 20;

/** The functions of `atomic` calls block the event loop for at most this long, and one function. */
export const FUNCTIONS_MS = 25;
/** Deadlines, retries and silences are checked this often, by one timer for all requests. */
export const SWEEP_MS = 10;
/** Between the attempts of a request. */
export const RETRY_BACKOFF = { baseMs: 25, maxMs: 1_000 };
/** After another client's transaction came first. It starts at about the time of a commit. */
export const CONFLICT_BACKOFF = { baseMs: 8, maxMs: 250 };

/**
 * No shorter silence of a node counts. A coordinator first gets the time to go around a silent replica.
 * Rounds also wait for each other, and a second attempt at a commit may abort the first.
 */
export const SILENCE_MS = { plain: 30, linear: 100, commit: 300 };
/** After so long a silence a call may be lost, if its node has answered a later probe. */
export const LOST_CALL_MS = 1_000;
/** After so long a call gives up its place, if its node has answered a later one. */
export const HOLD_MS = 250;
/** Between the probes of a node that lags. The longest pause is also the timeout of a probe. */
export const PROBE_BACKOFF = { baseMs: 100, maxMs: 2_000 };
/** A node that holds calls open is pinged this often. Watches leave it within three times that. */
export const HEARTBEAT_MS = 100;
/** How long other nodes are preferred to one that has answered with a failure of its own. */
export const FAILURE_BACKOFF = { baseMs: 500, maxMs: 8_000 };
