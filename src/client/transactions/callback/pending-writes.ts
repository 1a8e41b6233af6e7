// Buffers the puts and deletes of one run of a transaction's callback.
//
// Decoding can lose parts of a stored value, such as fields that a schema omits. So each put is
// paired with the *original* that `tx.get` returned for its key, and `ValueEditor` restores the
// lost parts from that original.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import {
  asPut,
  type ItemWrite,
  type PutWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import { jsonFormatOf, type Codec } from '../../api/codecs/codec.js';
import type { ValueEditor, OriginalValue } from '../updates/value-editor.js';
import type { Lifetime } from '../../api/types/transactions.js';
import { isSameValue } from './pending-commit.js';

/** A key's state since the callback last deleted it. */
interface BufferedKey {
  /** What each `get` of the key has returned, in order. */
  readonly originals: OriginalValue[];
  /**
   * The last put or delete. `build` encodes the value only when it is needed: the callback may be
   * moving an object here from another key, which the editor can tell only after both writes.
   */
  write?: { readonly lifetime: Lifetime; readonly build: () => ItemWrite };
}

/**
 * Provides the values that the keys had before the run. A name is a key's bytes as a Latin-1
 * string.
 */
interface Reader {
  readonly reads: ReadonlyMap<string, ValueWithExpiry | undefined>;
  read(name: string): Promise<ValueWithExpiry | undefined>;
}

const DELETION = { lifetime: {}, build: (): ItemWrite => ({ kind: 'delete' }) };

export class PendingWrites {
  readonly #keys = new Map<string, BufferedKey>();

  constructor(
    private readonly reader: Reader,
    private readonly editor: ValueEditor,
  ) {}

  async get<V>(codec: Codec<V>, key: Uint8Array): Promise<V | undefined> {
    const name = toLatin1(key);
    const { originals, write } = this.#stateOf(name);
    const stored = write ? asPut(write.build()) : await this.reader.read(name);
    // A delete replaces the key's `originals`, so this detects a delete during the read.
    const isDeleted = this.#stateOf(name).originals !== originals;
    const original = this.editor.read({ codec, key, stored }, isDeleted);
    originals.push(original);
    return original.value;
  }

  put<V>(codec: Codec<V>, key: Uint8Array, value: V, lifetime: Lifetime): void {
    const name = toLatin1(key);
    const { originals } = this.#stateOf(name);
    // JSON codecs with the same schema are interchangeable. Any other codec matches only itself.
    const format = jsonFormatOf(codec) ?? codec;
    const candidates = originals.filter(
      (original) => (jsonFormatOf(original.codec) ?? original.codec) === format,
    );
    // Prefer the read that returned this very object, then the latest read. A key that was not
    // read is treated as absent.
    const original =
      candidates.findLast((candidate) => candidate.value === value) ??
      candidates.at(-1) ??
      this.editor.read({ codec, key, stored: undefined });
    const encode = this.editor.put(original as OriginalValue<V>, value);
    const { ttlMs, expiresAtMs } = lifetime;
    const build = (): PutWrite => ({ kind: 'put', value: encode().bytes, ttlMs, expiresAtMs });
    this.#keys.set(name, { originals, write: { lifetime, build } });
  }

  delete(key: Uint8Array): void {
    this.editor.delete(key);
    this.#keys.set(toLatin1(key), { originals: [], write: DELETION });
  }

  /** Returns the key's expiry for `keepTtl`, as of the writes so far. */
  lifetimeOf(key: Uint8Array): Lifetime {
    const name = toLatin1(key);
    const { write } = this.#stateOf(name);
    if (write) return write.lifetime;
    if (this.reader.reads.has(name)) return this.reader.reads.get(name) ?? {};
    throw invalidArgument(
      'keepTtl',
      'keeps the expiry of the key that you write. Read the key with tx.get first',
    );
  }

  /** Returns the writes to commit, without those that would leave a key as it was read. */
  buildWrites(): Map<string, ItemWrite> {
    const { reads } = this.reader;
    const writes = new Map<string, ItemWrite>();
    for (const [name, state] of this.#keys) {
      const write = state.write?.build();
      if (write && !(reads.has(name) && isSameValue(asPut(write), reads.get(name))))
        writes.set(name, write);
    }
    this.editor.checkHiddenFields();
    return writes;
  }

  #stateOf(name: string): BufferedKey {
    const state = this.#keys.get(name) ?? { originals: [] };
    this.#keys.set(name, state);
    return state;
  }
}
