import { isReserved } from '../reserved-keys.js';
import { compareKeys, hasPrefix, prefixEnd } from '../scans/key-range.js';

/** What a role may do with keys. The empty prefix covers all keys of users. */
export interface RoleRules {
  readonly read: readonly string[];
  /** Prefixes to write. They are readable too: a compare-and-set that loses returns the value. */
  readonly write: readonly string[];
  /** Calls a second on each node, by all identities of the role together. Absent: no limit. */
  readonly perSecond?: number;
}

/** The rules of a role, ready to be checked for each call. */
export class Grant {
  readonly #readable: readonly Uint8Array[];
  readonly #writable: readonly Uint8Array[];

  constructor(
    readonly rules: RoleRules,
    readonly isAdmin = false,
  ) {
    this.#writable = rules.write.map((prefix) => Buffer.from(prefix));
    this.#readable = [...rules.read.map((prefix) => Buffer.from(prefix)), ...this.#writable];
  }

  mayRead(key: Uint8Array): boolean {
    return covers(this.#readable, key);
  }

  mayWrite(key: Uint8Array): boolean {
    return covers(this.#writable, key);
  }

  /**
   * Whether the range lies within one readable prefix. An empty `lt` is the end of all keys. A
   * wider range is refused as a whole: if forbidden keys were only left out, they would look
   * absent.
   */
  mayScan(gte: Uint8Array, lt: Uint8Array): boolean {
    return this.#readable.some((prefix) => {
      const end = prefixEnd(prefix);
      const endsInside = end === undefined || (lt.length > 0 && compareKeys(lt, end) <= 0);
      return endsInside && hasPrefix(gte, prefix);
    });
  }
}

const WRITE_ALL: RoleRules = { read: [], write: [''] };

export const ADMIN_GRANT = new Grant(WRITE_ALL, true);

/** `node` has the rights of `admin`, so that kvctl works with the identity file of a node. */
export const BUILT_IN_ROLES: ReadonlyMap<string, Grant> = new Map([
  ['reader', new Grant({ read: [''], write: [] })],
  ['writer', new Grant(WRITE_ALL)],
  ['admin', ADMIN_GRANT],
  ['node', ADMIN_GRANT],
]);

function covers(prefixes: readonly Uint8Array[], key: Uint8Array): boolean {
  for (let i = 0; i < prefixes.length; i++) {
    if (hasPrefix(key, prefixes[i] as Uint8Array)) return !isReserved(key);
  }
  return false;
}
