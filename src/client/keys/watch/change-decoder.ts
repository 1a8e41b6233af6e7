// Converts the pages of records that a watch receives from nodes into the events that the
// application sees. It decodes values, drops duplicates, attaches resume tokens, and adds `reset`,
// `expire` and `resolved` events.

import {
  changedVersionOf,
  expiryOf,
  isTombstone,
  versionOf,
} from '../../../core/records/record.js';
import { compareVersions, higherVersion, type Version } from '../../../core/records/version.js';
import { toKeyString } from '../../../core/watch/range-table.js';
import type { ScannedRecord } from '../bulk/scan.js';
import { decodeValue, setKeyText, setUndecodable } from '../../api/entry.js';
import type { WatchChange } from '../../api/types/watches.js';
import type { View } from '../view.js';
import { DeliveredChanges } from './delivered-changes.js';
import { ExpiryTracker } from './expiry-tracker.js';
import type { FeedPage } from './watch-feed.js';
import { stripPrefix } from '../../api/stored-keys.js';

/**
 * Duplicates are dropped for at least this many recently changed keys, and at most twice as many.
 */
const DEDUP_WINDOW_KEYS = 16_384;
/**
 * The resolved timestamp must advance by this much before another `resolved` event is delivered.
 */
const RESOLVED_STEP_MS = 500;

/** A put, delete or expire event. */
class KeyChange {
  declare readonly keyText: string;
  declare value?: unknown;
  declare expiresAtMs?: number;

  constructor(
    readonly type: 'put' | 'delete' | 'expire',
    readonly key: Uint8Array,
    readonly version: Version,
    public token: string,
  ) {
    setKeyText(this);
  }
}

/** Holds the decoding state of one watch. */
export class ChangeDecoder<V> {
  // Two generations of delivered versions. When `#recent` is full, it replaces `#earlier`.
  #recent = new DeliveredChanges();
  #earlier = new DeliveredChanges();
  /**
   * The time of the last `resolved` event, up to which all writes have been delivered. 0 if none.
   */
  #resolvedMs = 0;
  #expiries: ExpiryTracker<{ version: Version; expiresAtMs: number }> | undefined;

  constructor(private readonly view: View<V>) {}

  enableExpiryEvents(): void {
    this.#expiries = new ExpiryTracker();
  }

  /**
   * Returns the events for a page. Only the last change may carry the page's resume token. The
   * others carry the previous page's token, so resuming from one of them causes duplicates but
   * misses nothing.
   */
  consumePage({
    reset,
    records,
    tokenBefore,
    tokenAfter,
    resolvedMs: atMs,
  }: FeedPage): WatchChange<V>[] {
    const changes: WatchChange<V>[] = [];
    if (reset) {
      this.#recent = new DeliveredChanges();
      this.#earlier = new DeliveredChanges();
      this.#resolvedMs = 0;
      this.#expiries?.clear();
      changes.push({ type: 'reset', token: tokenBefore() });
    }
    let last: KeyChange | undefined;
    for (const record of records) {
      const change = this.#consumeRecord(record, tokenBefore());
      if (change === undefined) continue;
      changes.push(change as WatchChange<V>);
      last = change;
    }
    if (last !== undefined) last.token = tokenAfter();
    // If the clocks were set back, the last resolved timestamp must not suppress all later ones.
    if (this.#resolvedMs > this.view.connection.wallMs() + RESOLVED_STEP_MS) this.#resolvedMs = 0;
    if (atMs >= this.#resolvedMs + RESOLVED_STEP_MS) {
      this.#resolvedMs = atMs;
      this.#expiries?.takeExpired(atMs, (name, { version, expiresAtMs }) => {
        const key = stripPrefix(this.view.prefix, Buffer.from(name, 'latin1'));
        const change = new KeyChange('expire', key, version, tokenAfter());
        change.expiresAtMs = expiresAtMs;
        changes.push(change as WatchChange<V>);
      });
      changes.push({ type: 'resolved', atMs, token: tokenAfter() });
    }
    return changes;
  }

  /** Returns the change for a record, or undefined if it was already delivered. */
  #consumeRecord({ key, record, fields }: ScannedRecord, token: string): KeyChange | undefined {
    // As after a get, this connection's later writes must have higher versions than everything it
    // has read.
    this.view.connection.observe(fields?.version ?? versionOf(record));
    const name = toKeyString(key);
    const lastDelivered = this.#recent.get(name) ?? this.#earlier.get(name);
    const type = isTombstone(record) ? 'delete' : 'put';
    // Report the version at which the value last changed, which a Paxos round that stores the same
    // value again does not raise. `fields` is undefined in a keys-only watch.
    let version = fields?.changed ?? fields?.version ?? changedVersionOf(record);
    // A delete whose tombstone the nodes have discarded has lost its version, so it gets at least
    // the last one delivered for the key.
    if (type === 'delete' && lastDelivered !== undefined)
      version = higherVersion(version, lastDelivered.version);
    if (lastDelivered?.type === type && compareVersions(lastDelivered.version, version) === 0)
      return undefined;
    if (this.#recent.size === DEDUP_WINDOW_KEYS) {
      this.#earlier = this.#recent;
      this.#recent = new DeliveredChanges();
    }
    this.#recent.set(name, type, version);

    const change = new KeyChange(type, stripPrefix(this.view.prefix, key), version, token);
    this.#expiries?.delete(name);
    if (type === 'delete') return change;
    const expiresAtMs = expiryOf(record);
    if (expiresAtMs !== undefined) {
      change.expiresAtMs = expiresAtMs;
      this.#expiries?.set(name, { version, expiresAtMs });
    }
    try {
      change.value = fields && decodeValue(this.view.codec, fields.value, key);
    } catch (error) {
      // Defer the error until `value` is read. If the watch threw, one bad value would end it again
      // after every restart.
      setUndecodable(change, error);
    }
    return change;
  }
}
