import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { encodeRecord } from '../../core/records/record.js';
import { ZERO_VERSION } from '../../core/records/version.js';
import type { NodeAnswer, RangeCall } from '../../io/messages/link.js';
import type { Context } from '../context.js';
import { readKey } from '../read-operation.js';
import type { ChangedKey } from './changed-keys.js';

/** For all watches together, so that they leave room for other requests. */
const READS_AT_ONCE = 512;
const READ_TIMEOUT_MS = 2_000;
/** The answers that pages share take at most this much. */
const SHARED_BYTES = 8 * 1024 * 1024;

/**
 * The reads of pages that are begun at the same moment, so that each key is read once for all.
 * A call that arrives later must not use them: its watcher may have seen newer versions.
 */
export class SharedReads {
  /** Reads at level ONE, by the position of the key's entry in the change buffer. */
  readonly answersAtOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Reads at higher levels. They are kept apart because an answer at ONE may be stale. */
  readonly answersAboveOne = new Map<number, Promise<KeyRecord | KvError>>();
  /** Pages by a text that has every parameter of their request. */
  readonly pages = new Map<string, Promise<FilledPage>>();
  bytes = 0;
}

export interface FilledPage {
  readonly entries: readonly KeyRecord[];
  /** The position that a watch has reached once it has these entries. */
  readonly reached: number;
}

/** Reads changed keys for pages. */
export class KeyReads {
  #inFlight = 0;
  readonly #waiting = new Set<() => void>();

  constructor(private readonly context: Context) {}

  /** The newest record of the key, which is a tombstone if it has none; or why it is unknown. */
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
   * After STALE a key is read again without `minVersion`. But if the own replica has not answered,
   * it may hold that version, which gets no second entry when it reaches the others. So that
   * answer becomes UNAVAILABLE.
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

  /** Gives the place of a read that has ended to the one that has waited longest. */
  #releaseSlot(): void {
    for (const next of this.#waiting) {
      this.#waiting.delete(next);
      next();
      return;
    }
    this.#inFlight--;
  }
}
