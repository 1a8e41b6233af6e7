// Tuning constants for load shedding, hedged requests and retries, on nodes and in the SDK.
// README.md in this folder explains the rules.

/**
 * A queue compares arrivals with completions over this interval. Shorter ones would show only
 * jitter.
 */
export const QUEUE_INTERVAL_MS = 250;
/**
 * A queue that grows in this many consecutive intervals is overloaded. A burst makes a queue grow
 * in only one interval.
 */
export const OVERLOAD_INTERVALS = 4;
/**
 * A queue is growing if arrivals exceed completions by this factor. Callers that await each call
 * before the next never exceed the factor.
 */
export const QUEUE_GROWTH_FACTOR = 1.1;
/**
 * Under overload, a call may wait for this fraction of its timeout. The rest is left for its work.
 */
export const MAX_WAIT_FRACTION = 0.25;
/**
 * The limit on concurrent commits, per connection and per node. A warmed-up core completes this
 * many within a second.
 */
export const COMMIT_WINDOW = { calls: 256, bytes: Infinity };
/**
 * A node's initial limit on concurrent commits. It is low because a commit takes ten times as long
 * until the code is JIT-compiled.
 */
export const INITIAL_COMMIT_WINDOW = 16;
/**
 * A replica estimates the cost of a scan's page in records: the page's limit, plus this much for
 * its cursor and messages.
 */
export const PAGE_COST = 50;
/**
 * The total cost of the pages that a replica queues: about a third of a second of work, or 400
 * short scans. Beyond that, pages would miss their deadlines.
 */
export const SCAN_QUEUE_COST = 40_000;

/**
 * The weight of one response in a node's mean response time. One slow response must not double the
 * mean.
 */
export const RESPONSE_TIME_WEIGHT = 0.1;
/** A node is silent after this multiple of its mean response time. Few responses take that long. */
export const SILENCE_FACTOR = 4;
/**
 * Shorter silences are ignored, because healthy processes also pause, for garbage collection or a
 * busy core.
 */
export const MIN_SILENCE_MS = 20;
/**
 * A call that waits this long is overdue even if its replica is not silent. A replica may respond
 * to other calls from memory while its disk hangs.
 */
export const OVERDUE_CALL_MS = 100;
/**
 * A call that waits this long may be lost, because even a busy CPU delays no call this much.
 * Conclusions about a node, such as that it is silent, also expire after this time, because a node
 * that gets no calls cannot show that it has recovered.
 */
export const LONG_SILENCE_MS = 1_000;
/**
 * A single timer checks the deadlines and silences of all of a node's requests at this interval.
 */
export const TICK_MS = 5;
/**
 * A node that is still receiving a frame after this time reports its progress to the sender, which
 * would otherwise consider the node silent.
 */
export const SLOW_FRAME_MS = MIN_SILENCE_MS / 2;
/**
 * The transfer of a slow frame counts as progressing for this long after bytes last arrived. This
 * exceeds TCP's retransmission delay.
 */
export const TRANSFER_GAP_MS = 250;

/** Retries and hedged requests add at most this fraction to the number of requests. */
export const RETRY_RATIO = 0.2;
/** Retries that are always allowed, for callers that make few requests. */
export const RETRIES_PER_SECOND = 250;
/**
 * The capacity of the retry budget. It exceeds the calls that a connection has in flight, so that
 * all of them can fail over from a dead node.
 */
export const RETRY_BURST = 2_500;

/**
 * The backoff after another coordinator preempts a Paxos round. It starts at about the duration of
 * a round.
 */
export const ROUND_BACKOFF = { baseMs: 4, maxMs: 250 };
/**
 * A read that finds its keys changed this many times falls back to a Paxos round, which briefly
 * blocks their writers.
 */
export const MAX_REREADS = 3;
/**
 * A write waits this long for a conflicting transaction, and then aborts it. Healthy transactions
 * end much sooner.
 */
export const INTENT_WAIT_MS = 200;
/**
 * The backoff between polls for a conflicting transaction's decision, which usually comes within
 * milliseconds.
 */
export const POLL_BACKOFF = { baseMs: 1, maxMs: MIN_SILENCE_MS };
/**
 * The release of a stage waits this long, so that it can share a frame and a disk sync with the
 * next stage. Any other request sends the waiting releases at once.
 */
export const RELEASE_DELAY_MS = 2;
/**
 * Transaction decision records are deleted in batches at this interval. A disk sync for each would
 * delay the client's next request.
 */
export const DELETE_DECISIONS_MS = 50;
