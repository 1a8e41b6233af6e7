// The client side of a cluster-wide snapshot, which `kvctl backup` uses. This is unrelated to
// `kv.snapshot`, which is a read-only transaction.
//
// A snapshot call has one of three steps: 'hold' creates the snapshot or keeps it alive, 'page'
// reads from it, and 'let-go' releases it.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import { hash32 } from '../../../core/records/hash.js';
import { decodeRecord, isIntact } from '../../../core/records/record.js';
import {
  isChangedAfter,
  snapshotMarginMs,
  SNAPSHOT_IDLE_MS,
} from '../../../core/scans/snapshot-time.js';
import type { NodePage, NodeSnapshot } from '../../../io/messages/link.js';
import { nextTurn, type CancelTimer } from '../../../io/ports/timers.js';
import { computePageSize } from './scan.js';
import type { Entry } from '../../api/types/options.js';
import { buildEntry, buildKeyOnlyEntry } from '../../api/entry.js';
import { RetriedPage, type FetchPage } from '../../requests/page-attempts.js';
import type { Connection } from '../../connection/connection.js';

export interface SnapshotOptions {
  /** The timeout of one attempt on one node. */
  readonly timeoutMs: number;
  /** How long a call is retried before it fails. */
  readonly retryForMs: number;
  /** Default: as for a scan. */
  readonly pageSize?: number;
  readonly signal?: AbortSignal | undefined;
  /** Whether the next page is fetched while the caller works on this one. Default: always. */
  readonly mayReadAhead?: () => boolean;
  /** Called when a call fails for the first time and is about to be retried. */
  readonly onFirstRetry?: (error: KvError) => void;
}

type SnapshotEntry = Entry<Uint8Array | undefined>;

/**
 * The state of the whole cluster at the time `snapshotMs`. Replicas retain it until
 * `release` is called.
 */
export interface Snapshot {
  readonly snapshotMs: number;
  /** The ids of the nodes that hold the snapshot. */
  readonly holders: readonly string[];
  /**
   * Yields the pages of a range in order. Keys that last changed at or before `valuesAfterMs()` are
   * returned without their values, as an incremental backup needs. That function is called when a
   * page is requested, which may be before the previous page is yielded. Rejects with STALE if too
   * few replicas still hold the snapshot.
   */
  scan(
    gte: Uint8Array,
    lt: Uint8Array,
    valuesAfterMs: () => number,
  ): AsyncIterable<SnapshotEntry[]>;
  /**
   * Releases the snapshot. If `result.isBackedUp` is set, the holders record it as their last
   * successful backup. `result.lacksRoles` says that the backup does not include the access roles.
   * Never rejects, because replicas that are not reached release the snapshot on their own.
   */
  release(result?: BackupResult): Promise<void>;
}

type BackupResult = Pick<NodeSnapshot, 'isBackedUp' | 'lacksRoles'>;

const ALL_KEYS = { gte: NO_BYTES, lt: NO_BYTES, token: NO_BYTES };
const BASE_REQUEST = {
  kind: 'snapshot',
  level: 'QUORUM',
  zone: '',
  reverse: false,
  keysOnly: false,
  traceparent: NO_BYTES,
} as const;
/**
 * The options for calls whose failure does little harm. They allow just enough time to fail over
 * from a frozen node.
 */
const BEST_EFFORT_OPTIONS: SnapshotOptions = { timeoutMs: 2_000, retryForMs: 500, pageSize: 1 };

/**
 * Creates a snapshot whose time is slightly in the future, and resolves shortly after that time.
 */
export async function holdSnapshot(
  connection: Connection,
  options: SnapshotOptions,
): Promise<Snapshot> {
  const send = createSender(connection);
  // The response to 'hold' takes about two margins for clock skew: the snapshot time is one margin
  // ahead, and replicas wait another margin for writes in flight. Extend the timeout by three
  // margins, to leave one spare.
  const holdDelayMs = 3 * snapshotMarginMs(connection.describeCluster().maxDriftMs);
  if (holdDelayMs > MAX_TIMEOUT_MS) {
    throw new KvError('NOT_SUPPORTED', 'a snapshot would exceed the time limit for a request', {
      advice: 'Start the nodes with a --max-drift-ms of 6000 or less.',
    });
  }
  // `snapshotMs: 0` asks the node to choose the snapshot time.
  const { snapshotMs = 0, holders = [] } = await send(
    { step: 'hold', snapshotMs: 0, valuesAfterMs: 0 },
    { ...options, timeoutMs: Math.min(options.timeoutMs + holdDelayMs, MAX_TIMEOUT_MS) },
  );
  const sendBestEffort = (step: 'hold' | 'let-go', result?: BackupResult) =>
    send({ step, snapshotMs, valuesAfterMs: 0, ...result }, BEST_EFFORT_OPTIONS).catch(
      () => undefined,
    );
  // Replicas release a snapshot that has had no request for `SNAPSHOT_IDLE_MS`. Send keepalives, so
  // that replicas that serve no pages also retain it and can take over from a replica that fails.
  let cancelKeepalive: CancelTimer;
  const scheduleKeepalive = (): void => {
    cancelKeepalive = connection.timers.after(SNAPSHOT_IDLE_MS / 4, () => {
      if (connection.closingSignal.aborted) return;
      void sendBestEffort('hold');
      scheduleKeepalive();
    });
  };
  scheduleKeepalive();
  return {
    snapshotMs,
    holders,
    async *scan(gte, lt, valuesAfter) {
      const read = async (token: Uint8Array) => {
        const valuesAfterMs = valuesAfter();
        const range = { gte, lt, token };
        const page = await send({ step: 'page', snapshotMs, valuesAfterMs }, options, range);
        return { ...page, valuesAfterMs };
      };
      // An empty token requests the first page. In a response, it marks the last page.
      let next = read(NO_BYTES);
      for (;;) {
        const { entries, token, valuesAfterMs } = await next;
        const readsAhead = token.length > 0 && options.mayReadAhead?.() !== false;
        if (readsAhead) {
          next = read(token);
          // Prevent an unhandled rejection: the read may fail before it is awaited, or after the
          // caller stops iterating.
          next.catch(() => {});
          // The request is sent at the end of this event loop turn. Wait for that, or the caller's
          // work on the current page would delay it.
          await nextTurn(connection.timers);
        }
        yield entries.map(({ key, record }) =>
          isChangedAfter(record, valuesAfterMs)
            ? decodeVerifiedEntry(key, record)
            : buildKeyOnlyEntry(key, record),
        );
        if (token.length === 0) return;
        if (!readsAhead) next = read(token);
      }
    },
    async release(result) {
      cancelKeepalive();
      await sendBestEffort('let-go', result);
    },
  };
}

function decodeVerifiedEntry(key: Uint8Array, record: Uint8Array): SnapshotEntry {
  const fields = isIntact(hash32(key), record) ? decodeRecord(record) : undefined;
  if (fields !== undefined) return buildEntry(key, fields.value, fields);
  throw new KvError('RECORD_CORRUPT', 'a record in the snapshot failed its checksum');
}

/** Returns a function that sends snapshot calls with retries, to one node while it is healthy. */
function createSender(connection: Connection) {
  const defaultPartition = connection.router.nextPartition(connection.nowMs());
  return (
    call: Pick<NodeSnapshot, 'step' | 'snapshotMs' | 'valuesAfterMs'> & BackupResult,
    {
      timeoutMs,
      retryForMs,
      pageSize: limit = computePageSize(connection),
      signal,
      onFirstRetry,
    }: SnapshotOptions,
    range: Record<keyof typeof ALL_KEYS, Uint8Array> = ALL_KEYS,
  ): Promise<NodePage> => {
    const plan = { zone: '', timeoutMs: retryForMs };
    // Only page requests are expected to return promptly. The node holds the other steps open on
    // purpose, so a slow response to them is no sign of failure.
    const isHeld = call.step !== 'page';
    const retries = { plan, isHeld, range, defaultPartition, signal, onFirstRetry };
    const attempt: FetchPage<NodePage> = async ({ link, name }, _, attemptSignal) => {
      const response = await link.fetchPage(
        { ...BASE_REQUEST, ...range, ...call, timeoutMs, limit },
        attemptSignal,
      );
      if (response.kind === 'page' || response.code !== 'STALE') return response;
      // STALE means that too few replicas hold the snapshot. Throwing prevents a retry.
      throw new KvError(response.code, response.message, { node: name });
    };
    const page = new RetriedPage(connection, retries, attempt);
    return page.fetch().finally(() => signal?.throwIfAborted());
  };
}
