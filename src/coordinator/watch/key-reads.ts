// Reads the current records of changed keys, for the pages of changes that watches receive. The
// replica's change buffer is a log of recent writes, in which each entry has a position. An entry
// has only a key and a version, so the record must be read from the replicas, at the watch's
// consistency level. Watches that wake up together share these reads.

import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { encodeRecord } from '../../core/records/record.js';
import { ZERO_VERSION } from '../../core/records/version.js';
import type { NodeResponse, PageCall } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import { readKey } from '../reads/read-operation.js';
import type { ChangedKey } from './changed-keys.js';

/** The limit applies to all watches together, so that they leave capacity for other requests. */
const MAX_CONCURRENT_READS = 512;
const READ_TIMEOUT_MS = 2_000;
/** Once the shared results reach this size, further reads are not shared. */
const MAX_SHARED_BYTES = 8 * 1024 * 1024;

/**
 * A cache for pages that start at the same time, so that each key is read once for all of them. A
 * call that arrives later must not use it, because its client may have seen newer versions.
 */
export class SharedReads {
  /** Reads at level ONE, by the position of the key's entry in the change buffer. */
  readonly responsesAtOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Reads at higher levels. They are cached separately, because a response at ONE may be stale. */
  readonly responsesAboveOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Whole pages, keyed by a string that contains every parameter of their request. */
  readonly pages = new Map<string, Promise<FilledPage>>();
  /** The total size of the keys and records that were read. */
  bytes = 0;
}

export interface FilledPage {
  readonly entries: readonly KeyRecord[];
  /** The change buffer position that a watch reaches once it has received these entries. */
  readonly reached: number;
}

/** Reads changed keys, with a node-wide limit on concurrent reads. */
export class KeyReads {
  #inFlight = 0;
  readonly #permitWaiters = new Set<() => void>();

  constructor(private readonly context: CoordinatorContext) {}

  /**
   * Resolves to the newest record of the key (a tombstone if it has none), or to the error that
   * prevented the read.
   */
  readNewest(
    request: PageCall,
    changed: ChangedKey,
    shared: SharedReads,
  ): Promise<KeyRecord | KvError> {
    const responses = request.level === 'ONE' ? shared.responsesAtOne : shared.responsesAboveOne;
    // `changed.last` is the position of the key's last change, so it also identifies the key.
    let response = responses.get(changed.last);
    if (response === undefined) {
      response = this.#read(request, changed, shared);
      if (shared.bytes < MAX_SHARED_BYTES) responses.set(changed.last, response);
    }
    return response;
  }

  /**
   * Turns a STALE response into UNAVAILABLE, unless the local replica was read successfully.
   *
   * STALE means that none of the responding replicas has the required version. The caller would
   * then accept an older record, and move past the change. That can lose the change: n1's buffer
   * lists version 5, n1's own read fails, and n2 returns version 4. The buffer lists version 5 only
   * once, so the watch would never deliver it.
   */
  rejectUnsafeStale(response: NodeResponse): NodeResponse {
    if (response.code !== 'STALE') return response;
    const localOutcome = response.receipt?.replicas.find(
      ({ node }) => node === this.context.nodeId,
    );
    if (localOutcome?.result === 'ok') return response;
    return {
      ...response,
      code: 'UNAVAILABLE',
      message: `${this.context.nodeId} cannot read its own copy`,
    };
  }

  async #read(
    request: PageCall,
    changed: ChangedKey,
    shared: SharedReads,
  ): Promise<KeyRecord | KvError> {
    // Take one of the `MAX_CONCURRENT_READS` permits, or wait for `#releasePermit` to pass one on.
    if (this.#inFlight < MAX_CONCURRENT_READS) this.#inFlight++;
    else await new Promise<void>((resolve) => void this.#permitWaiters.add(resolve));
    const { key } = changed;
    const deadlineMs = this.context.clock.monotonicMs() + READ_TIMEOUT_MS;
    let response: NodeResponse;
    try {
      // Require at least the version that the change buffer lists.
      response = this.rejectUnsafeStale(
        await readKey(this.context, request, deadlineMs, key, changed.version),
      );
      // No responding replica has that version, so accept any version (`NO_BYTES`).
      if (response.code === 'STALE')
        response = await readKey(this.context, request, deadlineMs, key, NO_BYTES);
    } finally {
      this.#releasePermit();
    }
    if (response.code !== undefined) {
      return new KvError(
        response.code,
        `key ${JSON.stringify(key.toString())}: ${response.message}`,
      );
    }
    const record =
      response.record ??
      encodeRecord(key, { version: ZERO_VERSION, tombstone: true, value: NO_BYTES });
    shared.bytes += key.length + record.length;
    return new KeyRecord(key, record);
  }

  /** Passes the concurrency permit of a finished read to the read that has waited longest. */
  #releasePermit(): void {
    for (const next of this.#permitWaiters) {
      this.#permitWaiters.delete(next);
      next();
      return;
    }
    this.#inFlight--;
  }
}
