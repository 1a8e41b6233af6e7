// Role-based authorization: the key prefixes that a role may read and write, and the built-in
// roles. A node checks each client call against the grant of the caller's role.

import { isReserved } from '../reserved-keys.js';
import { compareKeys, hasPrefix, prefixEnd } from '../scans/key-range.js';

/** The permissions of a role, as key prefixes. The empty prefix covers all user keys. */
export interface RoleRules {
  readonly read: readonly string[];
  /**
   * Writable prefixes. They are also readable, because a failed compare-and-set returns the value.
   */
  readonly write: readonly string[];
  /**
   * The limit on calls per second to each node, shared by all identities with the role. Default: no
   * limit.
   */
  readonly perSecond?: number;
}

/**
 * A role's rules with the prefixes converted to bytes, so that each call can be checked quickly.
 */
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
    return matchesAnyPrefix(this.#readable, key);
  }

  mayWrite(key: Uint8Array): boolean {
    return matchesAnyPrefix(this.#writable, key);
  }

  /**
   * Whether the range lies within one readable prefix. An empty `lt` means no upper bound. A wider
   * range is rejected entirely, because forbidden keys would look absent if they were just omitted.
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

export const ADMIN_GRANT = new Grant(WRITE_ALL, /* isAdmin */ true);

/** `node` has the rights of `admin`, so that kvctl works with the identity file of a node. */
export const BUILT_IN_ROLES: ReadonlyMap<string, Grant> = new Map([
  ['reader', new Grant({ read: [''], write: [] })],
  ['writer', new Grant(WRITE_ALL)],
  ['admin', ADMIN_GRANT],
  ['node', ADMIN_GRANT],
]);

/** Whether the key has one of the prefixes. Keys reserved for internal use never match. */
function matchesAnyPrefix(prefixes: readonly Uint8Array[], key: Uint8Array): boolean {
  for (let i = 0; i < prefixes.length; i++) {
    if (hasPrefix(key, prefixes[i] as Uint8Array)) return !isReserved(key);
  }
  return false;
}
