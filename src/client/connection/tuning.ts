// The SDK's load control constants: concurrency limits ("windows"), backoffs, and the timing of the
// pings and probes that detect slow nodes. core/load/README.md explains the rules,
// and core/load/tuning.ts has the constants that the SDK shares with the nodes.

import { LONG_SILENCE_MS, MIN_SILENCE_MS } from '../../core/load/tuning.js';
import { MAX_DEDUP_ENTRIES } from '../../core/paxos/dedup-table.js';

/**
 * The limit on a connection's requests in flight. It is large enough to fill network frames, and a
 * quarter of what one node admits.
 */
export const REQUEST_WINDOW = { calls: 2_048, bytes: 16 * 1024 * 1024 };
/**
 * The limit on LINEARIZABLE writes in flight per key. It equals the capacity of a key's
 * deduplication table, so that a retry can still find its request there.
 */
export const KEY_WINDOW = { calls: MAX_DEDUP_ENTRIES, bytes: Infinity };
/**
 * How many LINEARIZABLE requests are hedged before the SDK waits for a response. It is large enough
 * for all of one key's writes in flight.
 */
export const HEDGE_BATCH_SIZE = KEY_WINDOW.calls;
/**
 * The number of keys whose last write a connection remembers, for read-your-writes when a read or a
 * write does not use a majority. Must be a power of two.
 */
export const RECENT_WRITE_SLOTS = 1_024;
/**
 * A request that is waiting for unreachable replicas, while its node responds to others, stops
 * counting against `REQUEST_WINDOW` after this time. It is longer than a slow disk sync. A node
 * whose requests typically take this long, beyond the round trip, is busy (`call-limiter.ts`).
 */
export const REQUEST_HOLD_MS = 250;

/** The interval of the single timer that checks all requests for timeouts, retries and hedging. */
export const REQUEST_TICK_MS = 10;
/** The backoff between the attempts of a request. */
export const RETRY_BACKOFF = { baseMs: 25, maxMs: LONG_SILENCE_MS };

/**
 * The minimum time without a response before a node is probed. `plain` is for requests below
 * LINEARIZABLE, and gives a coordinator time to work around a silent replica. `linear`
 * (LINEARIZABLE) is longer, because Paxos rounds wait for each other. `commit` is longest, because
 * a second attempt at a commit may abort the first.
 */
export const SILENCE_MS = { plain: 30, linear: 100, commit: 200 };
/**
 * The ping interval for a node that is serving long polls, such as watches. If the node stops
 * responding, watches move to another within three intervals.
 */
export const HEARTBEAT_MS = 100;
/** Every node is pinged this often, to learn its clock, its round-trip time and the member list. */
export const PING_INTERVAL_MS = 2_000;
/** The backoff between probes of a lagging node. `maxMs` is also the timeout of a probe. */
export const PROBE_BACKOFF = { baseMs: HEARTBEAT_MS, maxMs: PING_INTERVAL_MS };
/**
 * The backoff between attempts to reach a different node behind a load balancer. Several attempts
 * fit into the default request timeout.
 */
export const DIAL_BACKOFF = { baseMs: HEARTBEAT_MS, maxMs: LONG_SILENCE_MS };
/**
 * A probe compares a silent node with this many others. One is not enough, because with five
 * replicas a second node may be slow too.
 */
export const OTHER_NODES_PROBED = 2;
/** A node's network latency is the minimum of this many round trips, since some include queuing. */
export const ROUND_TRIP_SAMPLES = 3;
/**
 * A node counts as distant if its latency exceeds `factor` times that of the nearest node, plus
 * `marginMs` to allow for jitter.
 */
export const FAR_NODE_THRESHOLD = { factor: 3, marginMs: MIN_SILENCE_MS / 2 };
