// The numbers that steer load on nodes, and those that the SDK shares with them. README.md has the rules.

/** A queue compares arrivals with ends over this time. Shorter slices would show only jitter. */
export const SLICE_MS = 250;
/** Growth in this many slices in a row is overload. A burst grows a queue in one slice only. */
export const OVERLOAD_SLICES = 4;
/** Arrivals must exceed ends by this factor. Callers that await their calls stay within it. */
export const GROWTH = 1.1;
/** Under overload a call may wait for this share of its timeout. The rest is for its work. */
export const WAITING_SHARE = 0.25;

/** Commits at once, on a connection and on a node. One core ends that many within a second. */
export const COMMIT_WINDOW = { calls: 256, bytes: Infinity };
/** A commit that takes longer waits for a node, and not for a core. It gives up its place. */
export const COMMIT_HOLD_MS = 1_000;

/** A node is silent after this many of its usual answer times. Few answers take so long. */
export const SILENCE_FACTOR = 4;
/** No shorter silence counts. Healthy processes stand still too: for a garbage collection, or a busy core. */
export const MIN_SILENCE_MS = 20;
/** A replica may answer from memory while its disk hangs. A call that waits this long is hedged even so. */
export const STUCK_CALL_MS = 100;
/** A replica that is not asked cannot end its silence, so it gets another chance after this time. */
export const AVOID_MS = 1_000;
/** A frame that is incomplete for this long is on a slow link. The receiver then reports its progress. */
export const SLOW_FRAME_MS = 10;
/** Such a frame counts as moving for this long after its last bytes: longer than TCP waits to resend. */
export const TRANSFER_GAP_MS = 250;

/** Retries and hedges add at most this share to the requests. */
export const RETRY_SHARE = 0.2;
/** Retries that are always allowed, for callers that make few requests. */
export const RETRIES_PER_SECOND = 250;
/** Retries that can be saved up: more than a connection has in flight, so all can leave a dead node. */
export const RETRY_BURST = 2_500;
