// Reads the current records of changed keys for the pages that watches receive. The local change
// buffer lists only keys and versions, so each key is read from the replicas at the watch's
// consistency level. Watches that wake up together share these reads.

import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { encodeRecord } from '../../core/records/record.js';
import { ZERO_VERSION } from '../../core/records/version.js';
import type { NodeAnswer, RangeCall } from '../../io/messages/link.js';
import type { Context } from '../context.js';
import { readKey } from '../read-operation.js';
import type { ChangedKey } from './changed-keys.js';

/** The limit applies to all watches together, so that they leave capacity for other requests. */
const READS_AT_ONCE = 512;
const READ_TIMEOUT_MS = 2_000;
/** Once the shared results reach this size, further reads are not shared. */
const SHARED_BYTES = 8 * 1024 * 1024;

/**
 * A cache for pages that start at the same time, so that each key is read once for all of them. A
 * call that arrives later must not use it, because its client may have seen newer versions.
 */
export class SharedReads {
  /** Reads at level ONE, by the position of the key's entry in the change buffer. */
  readonly answersAtOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Reads at higher levels. They are cached separately, because a response at ONE may be stale. */
  readonly answersAboveOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Whole pages, keyed by a string that contains every parameter of their request. */
  readonly pages = new Map<string, Promise<FilledPage>>();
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
  readonly #waiting = new Set<() => void>();

  constructor(private readonly context: Context) {}

  /**
   * Resolves to the newest record of the key (a tombstone if it has none), or to the error that
   * prevented the read.
   */
  newest(
    request: RangeCall,
    changed: ChangedKey,
    shared: SharedReads,
  ): Promise<KeyRecord | KvError> {
    const answers = request.level === 'ONE' ? shared.answersAtOne : shared.answersAboveOne;
    let answer = answers.get(changed.last);
    if (answer === undefined) {
      answer = this.#read(request, changed, shared);
      if (shared.bytes < SHARED_BYTES) answers.set(changed.last, answer);
    }
    return answer;
  }

  /**
   * Turns a STALE response into UNAVAILABLE, unless the local replica was read successfully.
   *
   * After STALE, callers read the key again without `minVersion`. That is unsafe if the local
   * replica did not respond. It may hold the missing version, which gets no second change buffer
   * entry when it reaches the other replicas, so the watch would never deliver it.
   */
  checked(answer: NodeAnswer): NodeAnswer {
    if (answer.code !== 'STALE') return answer;
    const own = answer.receipt?.replicas.find(({ node }) => node === this.context.nodeId);
    if (own?.result === 'ok') return answer;
    return {
      ...answer,
      code: 'UNAVAILABLE',
      message: `${this.context.nodeId} cannot read its own copy`,
    };
  }

  async #read(
    request: RangeCall,
    changed: ChangedKey,
    shared: SharedReads,
  ): Promise<KeyRecord | KvError> {
    if (this.#inFlight < READS_AT_ONCE) this.#inFlight++;
    else await new Promise<void>((resolve) => void this.#waiting.add(resolve));
    const key = Buffer.from(changed.name, 'latin1');

    const deadlineMs = this.context.clock.monotonicMs() + READ_TIMEOUT_MS;
    let answer: NodeAnswer;
    try {
      answer = this.checked(await readKey(this.context, request, deadlineMs, key, changed.version));
      if (answer.code === 'STALE')
        answer = await readKey(this.context, request, deadlineMs, key, NO_BYTES);
    } finally {
      this.#releaseSlot();
    }
    if (answer.code !== undefined) {
      return new KvError(answer.code, `key ${JSON.stringify(key.toString())}: ${answer.message}`);
    }
    const record =
      answer.record ??
      encodeRecord(key, { version: ZERO_VERSION, tombstone: true, value: NO_BYTES });
    shared.bytes += key.length + record.length;
    return new KeyRecord(key, record);
  }

  /** Passes the concurrency permit of a finished read to the read that has waited longest. */
  #releaseSlot(): void {
    for (const next of this.#waiting) {
      this.#waiting.delete(next);
      next();
      return;
    }
    this.#inFlight--;
  }
}
