// The numbers that steer load in the SDK. core/load/README.md has the rules, and
// core/load/tuning.ts the numbers that nodes share.

import { LONG_SILENCE_MS, MIN_SILENCE_MS, ROUND_BACKOFF } from '../core/load/tuning.js';
import { MAX_REMEMBERED } from '../core/paxos/dedup-table.js';

/** Requests in flight: enough to fill frames, and a quarter of what a node takes. */
export const REQUEST_WINDOW = { calls: 2_048, bytes: 16 * 1024 * 1024 };
/** LINEARIZABLE writes of one key in flight: as many as the key remembers for one writer. */
export const KEY_WINDOW = { calls: MAX_REMEMBERED, bytes: Infinity };
/** Keys whose last write a connection remembers, for its reads at weak levels. A power of two. */
export const RECENT_WRITES = 1_024;
/** Waiters of one lock that are in the cluster's queue. Each costs the holder a round. */
export const LOCK_WINDOW = { calls: 4, bytes: Infinity };
/** A request that others overtake gives up its permit after this time: longer than a slow sync. */
export const REQUEST_HOLD_MS = 250;
/** Runs of one saga at once, by default. With fewer, shared commits would not be full. */
export const SAGA_RUNS = 64;
/** A step of a saga that takes longer waits outside the cluster. It gives up its permit meanwhile. */
export const SAGA_HOLD_MS = 20;

/** No function of an `atomic` call begins once they have blocked the event loop for this long. */
export const FUNCTIONS_MS = 25;
/** Deadlines, retries and silences are checked this often, by one timer for all requests. */
export const SWEEP_MS = 10;
/** Between the attempts of a request. */
export const RETRY_BACKOFF = { baseMs: 25, maxMs: LONG_SILENCE_MS };
/** After another client's transaction came first. A commit takes longer than a round. */
export const CONFLICT_BACKOFF = { baseMs: 8, maxMs: ROUND_BACKOFF.maxMs };

/**
 * The shortest silence after which a node is probed. A coordinator needs time to go around a silent
 * replica. Rounds also wait for each other, and a second attempt at a commit may abort the first.
 */
export const SILENCE_MS = { plain: 30, linear: 100, commit: 200 };
/** A node that holds calls open is pinged this often. Watches leave it within three times that. */
export const HEARTBEAT_MS = 100;
/** Every node is pinged this often, for its clock, its distance and the member list. */
export const PING_INTERVAL_MS = 2_000;
/** Between the probes of a node that lags. The longest pause is also the timeout of a probe. */
export const PROBE_BACKOFF = { baseMs: HEARTBEAT_MS, maxMs: PING_INTERVAL_MS };
/** Between the dials for another node behind a balancer. Several fit into the usual timeout. */
export const DIAL_BACKOFF = { baseMs: HEARTBEAT_MS, maxMs: LONG_SILENCE_MS };
/** A probe goes to this many other nodes: of five replicas, a second one may be silent. */
export const OTHERS_PROBED = 2;
/** The distance of a node is the shortest of this many round trips. The others may include waits. */
export const ROUND_TRIPS = 3;
/** A node is far if its distance exceeds that of the nearest by this factor, and by more than jitter. */
export const FAR = { factor: 3, marginMs: MIN_SILENCE_MS / 2 };
