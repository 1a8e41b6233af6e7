// The state behind `kv.session()`: the highest version that the session has seen of each key, so
// that it never reads an older one. The state can be exported as a token, to continue the session
// elsewhere.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { hash32 } from '../../../core/records/hash.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  VERSION_BYTES,
  ZERO_VERSION,
  type Version,
} from '../../../core/records/version.js';

/** What a session knows of one key. */
export interface SeenKey {
  readonly key: Uint8Array;
  /** The highest version that was read or written. It may be that of a tombstone. */
  version: Version;
  /**
   * The highest version that a QUORUM read has returned, which a majority of replicas therefore
   * has.
   */
  majorityVersion: Version;
  /** When the last QUORUM read started, on the monotonic clock. */
  lastQuorumReadMs: number;
  /**
   * Whether the next read must use QUORUM, because the session may have seen a higher version and
   * evicted it.
   */
  needsQuorum: boolean;
  /** The number of requests in flight for the key. It is not evicted while there are any. */
  inFlight: number;
}

/**
 * The token format, with sizes in bytes: a checksum (4), whether keys were evicted (1) and the
 * highest version (16), then for each key its version (16), its length (2) and the key. 768 bytes
 * encode to 1,024 base64url characters.
 */
const MAX_TOKEN_BYTES = 768;
const CHECKSUM_BYTES = 4;
const HEADER_BYTES = CHECKSUM_BYTES + 1 + VERSION_BYTES;
const ENTRY_HEADER_BYTES = VERSION_BYTES + 2;

const FOREIGN_TOKEN_ADVICE =
  'Pass the token unchanged, in the namespace that created it. If it is from before a restore into another cluster, start a new session: call kv.session() without the token.';

/**
 * Tracks the versions that a session has seen.
 *
 * The store has no global log, so no single position can describe this, and a version is kept per
 * key. To bound memory, a key may be evicted once a majority of replicas has its version. After any
 * eviction, each untracked key is first read at QUORUM, which returns at least that version.
 */
export class SeenVersions {
  /** The highest version of all keys. Later writes must be above it. */
  highest = ZERO_VERSION;
  /** The most recently used key is last. */
  readonly #byKey = new Map<string, SeenKey>();
  #hasEvicted = false;

  /**
   * Restores the state from `token`, if given. `scope` identifies the cluster and namespace, and a
   * token is valid only in the scope that created it.
   */
  constructor(
    private readonly scope: () => Uint8Array,
    token: string | undefined,
  ) {
    if (token !== undefined && !this.#loadToken(token)) {
      const message = 'token: is not a session token for this cluster and namespace';
      throw new KvError('INVALID_ARGUMENT', message, { advice: FOREIGN_TOKEN_ADVICE });
    }
  }

  get size(): number {
    return this.#byKey.size;
  }

  /** Returns the key's entry, creating it if needed, and marks it as the most recently used. */
  getOrCreate(key: Uint8Array): SeenKey {
    const name = toLatin1(key);
    const seen = this.#byKey.get(name) ?? {
      key: new Uint8Array(key),
      version: ZERO_VERSION,
      majorityVersion: ZERO_VERSION,
      lastQuorumReadMs: -Infinity,
      needsQuorum: this.#hasEvicted,
      inFlight: 0,
    };
    this.#byKey.delete(name);
    this.#byKey.set(name, seen);
    return seen;
  }

  recordVersion(seen: SeenKey, version: Version): void {
    if (compareVersions(version, seen.version) > 0) seen.version = version;
    if (compareVersions(version, this.highest) > 0) this.highest = version;
  }

  /** Returns the entries of all keys except the `count` most recently used. */
  listAllExceptRecent(count: number): SeenKey[] {
    return [...this.#byKey.values()].slice(0, -count);
  }

  /** Evicts the key, unless it is in use or its version may not be on a majority yet. */
  evict(seen: SeenKey): void {
    if (seen.inFlight > 0 || !isOnMajority(seen)) return;
    this.#byKey.delete(toLatin1(seen.key));
    this.#hasEvicted = true;
  }

  /**
   * Encodes as many of the most recently used keys as fit. The token may be handed out only once
   * the versions of the `omitted` keys are on a majority.
   */
  toToken(): { token: string; omitted: SeenKey[] } {
    const bytes = Buffer.alloc(MAX_TOKEN_BYTES);
    const omitted: SeenKey[] = [];
    let offset = HEADER_BYTES;
    for (const seen of [...this.#byKey.values()].reverse()) {
      const { key, version, needsQuorum } = seen;
      // A key that needs a QUORUM read is left out, because its tracked version may be too low.
      if (needsQuorum || offset + ENTRY_HEADER_BYTES + key.length > bytes.length) {
        omitted.push(seen);
        continue;
      }
      bytes.set(encodeVersion(version), offset);
      bytes.writeUInt16BE(key.length, offset + VERSION_BYTES);
      bytes.set(key, offset + ENTRY_HEADER_BYTES);
      offset += ENTRY_HEADER_BYTES + key.length;
    }
    // The byte after the checksum says whether the token lacks some keys that were seen.
    bytes[CHECKSUM_BYTES] = Number(this.#hasEvicted || omitted.length > 0);
    bytes.set(encodeVersion(this.highest), CHECKSUM_BYTES + 1);
    bytes.writeUInt32BE(this.#checksum(bytes.subarray(0, offset)));
    return { token: bytes.toString('base64url', 0, offset), omitted };
  }

  /** Restores the state from a token, and returns false if the token is invalid. */
  #loadToken(token: string): boolean {
    // Base64url encodes 3 bytes as 4 characters.
    if (typeof token !== 'string' || token.length > (MAX_TOKEN_BYTES * 4) / 3) return false;
    const bytes = Buffer.from(token, 'base64url');
    if (bytes.length < HEADER_BYTES || bytes.readUInt32BE() !== this.#checksum(bytes)) return false;
    const entries: [Uint8Array, Version][] = [];
    let offset = HEADER_BYTES;
    while (offset + ENTRY_HEADER_BYTES < bytes.length) {
      const end = offset + ENTRY_HEADER_BYTES + bytes.readUInt16BE(offset + VERSION_BYTES);
      // The token lists the most recently used key first, so reverse the order.
      entries.unshift([
        bytes.subarray(offset + ENTRY_HEADER_BYTES, end),
        readVersion(bytes, offset),
      ]);
      offset = end;
    }
    for (const [key, version] of entries) this.getOrCreate(key).version = version;
    this.#hasEvicted = bytes[CHECKSUM_BYTES] !== 0;
    this.highest = readVersion(bytes, CHECKSUM_BYTES + 1);
    return offset === bytes.length;
  }

  #checksum(token: Uint8Array): number {
    return hash32(Buffer.concat([this.scope(), token.subarray(CHECKSUM_BYTES)])) >>> 0;
  }
}

export function isOnMajority({ version, majorityVersion }: SeenKey): boolean {
  return compareVersions(majorityVersion, version) >= 0;
}
