// Remembers the keys of an import, to find those that occur twice.

import { randomUUID } from 'node:crypto';
import { closeSync, openSync, readSync, unlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { hash32 } from '../../../src/core/records/hash.js';
import { refusalError } from '../../output/failure.js';
import { PRIVATE_FILE_MODE } from '../../output/output-file.js';

/** Each entry of the log has the key's length (4 bytes), its line (6 bytes), and the key. */
const HEADER_BYTES = 10;
/** Entries begin at multiples of this, so that 32 bits can address a log of 64 GiB. */
const ALIGNMENT = 16;
const MAX_LOG_BYTES = ALIGNMENT * (2 ** 32 - 1);
const BUFFER_BYTES = 64 * 1024 * 1024;

export interface SeenKeysOptions {
  /** Whether to leave out the keys that do not fit into the buffer, instead of using a file. */
  readonly mayForget: boolean;
  readonly bufferBytes?: number;
  readonly hash?: (key: Uint8Array) => number;
}

/**
 * An exact set of keys that takes 11 to 22 bytes of memory for each. The keys themselves are in a
 * log, which continues in a temporary file. A hash table points into the log, and keys with equal
 * hashes are compared there.
 */
export class SeenKeys implements Disposable {
  /** Whether some key is not remembered, because of `mayForget`. */
  hasForgotten = false;
  #size = 0;
  /** Pairs of a hash and an address. The address is 1 for the first entry, and 0 if unused. */
  #table = new Uint32Array(2 * 1024);
  /** The end of the log. The part before it is in the file. */
  #tail: Buffer;
  #tailBytes = 0;
  #fileBytes = 0;
  #fd: number | undefined;

  constructor(private readonly options: SeenKeysOptions) {
    this.#tail = Buffer.allocUnsafeSlow(options.bufferBytes ?? BUFFER_BYTES);
  }

  /** Returns the line on which the key first occurred, or undefined if that is this one. */
  add(key: Uint8Array, line: number): number | undefined {
    const hash = (this.options.hash ?? hash32)(key);
    const table = this.#table;
    const mask = table.length - 1;
    let slot = (hash << 1) & mask;
    for (; table[slot + 1] !== 0; slot = (slot + 2) & mask) {
      if (table[slot] !== hash) continue;
      const entry = this.#read(((table[slot + 1] as number) - 1) * ALIGNMENT, key.length);
      if (entry.readUInt32LE() === key.length && entry.subarray(HEADER_BYTES).equals(key))
        return entry.readUIntLE(4, 6);
    }
    const length = Math.ceil((HEADER_BYTES + key.length) / ALIGNMENT) * ALIGNMENT;
    if (this.#tailBytes + length > this.#tail.length) {
      this.hasForgotten = this.options.mayForget;
      if (this.hasForgotten) return undefined;
      this.#flush();
    }
    table[slot] = hash;
    table[slot + 1] = this.#append(key, line, length) / ALIGNMENT + 1;
    if (++this.#size > (table.length / 2) * 0.75) this.#grow();
    return undefined;
  }

  [Symbol.dispose](): void {
    if (this.#fd !== undefined) closeSync(this.#fd);
  }

  #read(offset: number, keyBytes: number): Buffer {
    const length = HEADER_BYTES + keyBytes;
    const inTail = offset - this.#fileBytes;
    if (inTail >= 0) return this.#tail.subarray(inTail, inTail + length);
    const entry = Buffer.alloc(length);
    readSync(this.#fd as number, entry, 0, length, offset);
    return entry;
  }

  /** Returns the offset of the new entry in the log. */
  #append(key: Uint8Array, line: number, length: number): number {
    if (length > this.#tail.length) this.#tail = Buffer.allocUnsafeSlow(length);
    const at = this.#tailBytes;
    this.#tail.writeUInt32LE(key.length, at);
    this.#tail.writeUIntLE(line, at + 4, 6);
    this.#tail.set(key, at + HEADER_BYTES);
    this.#tailBytes += length;
    return this.#fileBytes + at;
  }

  #flush(): void {
    try {
      if (this.#fileBytes + 2 * this.#tail.length > MAX_LOG_BYTES) throw new Error('too many keys');
      if (this.#fd === undefined) {
        const path = join(tmpdir(), `kvctl-import-${randomUUID()}`);
        this.#fd = openSync(path, 'wx+', PRIVATE_FILE_MODE);
        // Keys may be secrets. Without a name, the file ends with this process, however that ends.
        unlinkSync(path);
      }
      writeFileSync(this.#fd, this.#tail.subarray(0, this.#tailBytes));
    } catch (error) {
      throw refusalError(
        'IMPORT_REFUSED',
        `the check for duplicate keys cannot keep them in ${tmpdir()}: ${(error as Error).message}`,
        'Set TMPDIR to a folder with room for all keys. If keys may repeat, give --allow-duplicates, which needs no such room.',
      );
    }
    this.#fileBytes += this.#tailBytes;
    this.#tailBytes = 0;
  }

  #grow(): void {
    const old = this.#table;
    const table = (this.#table = new Uint32Array(2 * old.length));
    const mask = table.length - 1;
    for (let from = 0; from < old.length; from += 2) {
      if (old[from + 1] === 0) continue;
      let slot = ((old[from] as number) << 1) & mask;
      while (table[slot + 1] !== 0) slot = (slot + 2) & mask;
      table[slot] = old[from] as number;
      table[slot + 1] = old[from + 1] as number;
    }
  }
}
