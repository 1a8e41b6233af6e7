// Buffers the puts and deletes of one run of a transaction's callback.
//
// Decoding can lose parts of a stored value, such as fields that a schema omits. So `ValueEditor`
// gets each put together with the *originals* that `tx.get` returned for its key.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import type { Codec } from '../../api/codecs/codec.js';
import type { ValueEditor, OriginalValue } from '../updates/value-editor.js';
import type { Lifetime } from '../../api/types/transactions.js';

/** A key's state since the callback last deleted it. */
interface BufferedKey {
  /** What each `get` of the key has returned, in order. */
  readonly originals: OriginalValue[];
  /** The last put or delete. */
  write?: ItemWrite;
}

/**
 * Provides the values that the keys had before the run. A name is a key's bytes as a Latin-1
 * string.
 */
interface Reader {
  readonly reads: ReadonlyMap<string, ValueWithExpiry | undefined>;
  read(name: string): Promise<ValueWithExpiry | undefined>;
}

export class PendingWrites {
  readonly #keys = new Map<string, BufferedKey>();

  constructor(
    private readonly reader: Reader,
    private readonly editor: ValueEditor,
  ) {}

  async get<V>(codec: Codec<V>, key: Uint8Array): Promise<V | undefined> {
    const name = toLatin1(key);
    const { originals, write } = this.#stateOf(name);
    const stored = write ? asPut(write) : await this.reader.read(name);
    const original = this.editor.read({ codec, key, stored });
    originals.push(original);
    return original.value;
  }

  put<V>(codec: Codec<V>, key: Uint8Array, value: V, lifetime: Lifetime): void {
    const name = toLatin1(key);
    const { originals } = this.#stateOf(name);
    const { bytes } = this.editor.put(codec, key, value, originals);
    const { ttlMs, expiresAtMs } = lifetime;
    this.#keys.set(name, { originals, write: { kind: 'put', value: bytes, ttlMs, expiresAtMs } });
  }

  delete(key: Uint8Array): void {
    this.editor.delete(key);
    this.#keys.set(toLatin1(key), { originals: [], write: { kind: 'delete' } });
  }

  /** Returns the key's expiry for `keepTtl`, as of the writes so far. */
  lifetimeOf(key: Uint8Array): Lifetime {
    const name = toLatin1(key);
    const { write } = this.#stateOf(name);
    if (write) return asPut(write) ?? {};
    if (this.reader.reads.has(name)) return this.reader.reads.get(name) ?? {};
    throw invalidArgument(
      'keepTtl',
      'keeps the expiry of the key that you write. Read the key with tx.get first',
    );
  }

  /**
   * Returns the writes to commit. One that leaves its key as it was read counts too, because it must
   * replace any earlier write that the read has missed, such as one at ONE.
   */
  buildWrites(): Map<string, ItemWrite> {
    const writes = new Map<string, ItemWrite>();
    for (const [name, { write }] of this.#keys) if (write) writes.set(name, write);
    this.editor.checkMoves();
    return writes;
  }

  #stateOf(name: string): BufferedKey {
    const state = this.#keys.get(name) ?? { originals: [] };
    this.#keys.set(name, state);
    return state;
  }
}
