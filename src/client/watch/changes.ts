import { changedOf, expiryOf, isTombstone, versionOf } from '../../core/records/record.js';
import { compareVersions, higherVersion, type Version } from '../../core/records/version.js';
import { nameOfKey } from '../../core/watch/range-table.js';
import type { ScannedRecord } from '../bulk/scan.js';
import { decodeValue, setKeyText } from '../requests/entry.js';
import type { KeyspaceParts } from '../sessions/session-kv.js';
import type { Change } from './change.js';
import { Delivered } from './delivered.js';
import type { FeedPage } from './feed.js';
import { ownKey } from '../keys.js';

/** Repeats are dropped for at least this many keys that changed last, and at most twice as many. */
const REMEMBERED = 16_384;
/** A `resolved` is delivered when it is this much later than the last one. */
const RESOLVED_STEP_MS = 500;

class KeyChange {
  declare readonly keyText: string;
  declare value?: unknown;
  declare expiresAtMs?: number;

  constructor(
    readonly type: 'put' | 'delete',
    readonly key: Uint8Array,
    readonly version: Version,
    public token: string,
  ) {
    setKeyText(this);
  }
}

/** Turns the pages of a watch into what its user gets. */
export class Changes<V> {
  #recent = new Delivered();
  #earlier = new Delivered();
  #resolvedMs = 0;

  constructor(private readonly parts: KeyspaceParts<V>) {}

  /**
   * A page has one token. Only its last change may carry it, and the others carry that of the page
   * before: whoever continues from those gets repeats, but misses nothing.
   */
  of({ reset, records, before, after, resolvedMs: atMs }: FeedPage): Change<V>[] {
    const changes: Change<V>[] = [];
    if (reset) {
      this.#recent = new Delivered();
      this.#earlier = new Delivered();
      this.#resolvedMs = 0;
      changes.push({ type: 'reset', token: before });
    }
    let last: KeyChange | undefined;
    for (const record of records) {
      const change = this.#changeOf(record, before);
      if (change === undefined) continue;
      changes.push(change as Change<V>);
      last = change;
    }
    if (last !== undefined) last.token = after;
    // If the clocks were set back, the last time must not hold back all later ones.
    if (this.#resolvedMs > this.parts.connection.wallMs() + RESOLVED_STEP_MS) this.#resolvedMs = 0;
    if (atMs >= this.#resolvedMs + RESOLVED_STEP_MS) {
      this.#resolvedMs = atMs;
      changes.push({ type: 'resolved', atMs, token: after });
    }
    return changes;
  }

  /** Undefined for a repeat. */
  #changeOf({ key, record, fields }: ScannedRecord, token: string): KeyChange | undefined {
    // As after a get, later versions of this connection must be above all that it has read.
    this.parts.connection.observe(fields?.version ?? versionOf(record));
    const name = nameOfKey(key);
    const known = this.#recent.get(name) ?? this.#earlier.get(name);
    const type = isTombstone(record) ? 'delete' : 'put';
    let version = fields?.changed ?? fields?.version ?? changedOf(record);
    if (type === 'delete' && known !== undefined) version = higherVersion(version, known.version);
    if (known?.type === type && compareVersions(known.version, version) === 0) return undefined;
    if (this.#recent.size === REMEMBERED) {
      this.#earlier = this.#recent;
      this.#recent = new Delivered();
    }
    this.#recent.set(name, type, version);

    const change = new KeyChange(type, ownKey(this.parts.prefix, key), version, token);
    if (type === 'delete') return change;
    const expiresAtMs = expiryOf(record);
    if (expiresAtMs !== undefined) change.expiresAtMs = expiresAtMs;
    try {
      change.value = fields && decodeValue(this.parts.codec, fields.value, key);
    } catch (error) {
      // If the watch threw, one bad value would end it again after every restart.
      Object.defineProperty(change, 'value', {
        get() {
          throw error;
        },
      });
    }
    return change;
  }
}
