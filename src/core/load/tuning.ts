// The numbers that steer load on nodes, and those that the SDK shares with them. README.md has the rules.

/** A queue compares arrivals with ends over this time. Shorter slices would show only jitter. */
export const SLICE_MS = 250;
/** Growth in this many slices in a row is overload. A burst grows a queue in one slice only. */
export const OVERLOAD_SLICES = 4;
/** Arrivals must exceed ends by this factor. Callers that await their calls stay within it. */
export const GROWTH = 1.1;
/** Under overload a call may wait for this share of its timeout. The rest is for its work. */
export const WAITING_SHARE = 0.25;
/** Commits at once, on a connection and on a node. A warm core ends that many within a second. */
export const COMMIT_WINDOW = { calls: 256, bytes: Infinity };
/** A node begins with this many. Before its code is compiled, it takes ten times as long for each. */
export const FIRST_COMMITS = 16;

/** The weight of an answer in the usual time of a node. One slow answer must not double that. */
export const USUAL_WEIGHT = 0.1;
/** A node is silent after this many of its usual answer times. Few answers take that long. */
export const SILENCE_FACTOR = 4;
/** No shorter silence counts. Healthy processes stand still too: for a garbage collection, or a busy core. */
export const MIN_SILENCE_MS = 20;
/** A replica may answer from memory while its disk hangs. A call that waits this long is hedged even so. */
export const STUCK_CALL_MS = 100;
/**
 * No healthy call waits this long for a core, so one that does may be lost. What was concluded about
 * a node is also kept for this long, because a node that is not asked cannot show that it is well.
 */
export const LONG_SILENCE_MS = 1_000;
/** Deadlines and silences are checked this often, by one timer for all requests of a node. */
export const TICK_MS = 5;
/** The receiver of a frame that is incomplete for this long reports its progress, before it counts as silent. */
export const SLOW_FRAME_MS = MIN_SILENCE_MS / 2;
/** A slow frame counts as moving this long after its last bytes: longer than TCP's resend delay. */
export const TRANSFER_GAP_MS = 250;

/** Retries and hedges add at most this share to the requests. */
export const RETRY_SHARE = 0.2;
/** Retries that are always allowed, for callers that make few requests. */
export const RETRIES_PER_SECOND = 250;
/** Retries that can be saved up: more than a connection has in flight, so all can leave a dead node. */
export const RETRY_BURST = 2_500;

/** After another coordinator's round came first. It starts at about the time of a round. */
export const ROUND_BACKOFF = { baseMs: 4, maxMs: 250 };
/** A read that finds its keys changed this often stops their writers for a moment, by a round. */
export const MAX_REREADS = 3;
/** A write waits this long for a transaction in its way, and then aborts it. Healthy ones end far sooner. */
export const INTENT_WAIT_MS = 200;
/** Between the reads of that transaction's decision, which usually comes within milliseconds. */
export const POLL_BACKOFF = { baseMs: 1, maxMs: MIN_SILENCE_MS };
/** Decisions are deleted together, this often. A sync for each would hold up the client's next request. */
export const DELETE_DECISIONS_MS = 50;
