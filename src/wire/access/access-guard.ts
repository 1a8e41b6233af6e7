// Role-based permission checks for one client connection: which methods it may call, which keys it
// may read or write, and at what rate. Roles and revocations come from the access record, a single
// stored record that every node reads. Denials are written to the audit log.
//
// The caller's `principal` is the role and name in its TLS certificate, and is undefined on a
// plaintext connection. A role's `grant` lists the key prefixes that it may read and write.
// Reserved keys are the store's internal keys, which no prefix covers.

import { ACCESS_KEY } from '../../core/access/access-record.js';
import type { Caller } from '../../core/access/caller.js';
import { ADMIN_GRANT, BUILT_IN_ROLES, Grant } from '../../core/access/grant.js';
import type { Revocations } from '../../core/access/revocations.js';
import type { Role, Roles } from '../../core/access/roles.js';
import { NO_BYTES } from '../../core/bytes.js';
import { KvError, type ErrorCode } from '../../core/errors.js';
import { isPingRange, isProbeKey, isReserved } from '../../core/reserved-keys.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { AuditLog } from '../../io/audit-log.js';
import type { Clock } from '../../io/ports/clock.js';
import type { MethodPermission } from './method-rules.js';

/** The state that a node with a TLS identity needs to authorize calls. */
export interface AccessControl {
  /**
   * Returns the current roles, or undefined if the node has not read them yet. Each change of the
   * access record yields a new object.
   */
  readonly roles: () => Roles | undefined;
  readonly revocations: Revocations;
  readonly audit: AuditLog;
  /** Called for each call that a role's rate limit rejects. */
  onRateLimited?(role: string): void;
}

/** The role of plaintext connections, if the node accepts them: all methods and all user keys. */
const PLAINTEXT_ROLE: Role = { grant: ADMIN_GRANT, rate: undefined };
const NO_GRANT = new Grant({ read: [], write: [] });

/**
 * Checks each call of one connection against the rules that are current at that time. Every check
 * returns the error that rejects the call, or undefined if it is allowed. The `call` parameter is
 * the call's name in the audit log.
 */
export class AccessGuard {
  /**
   * The caller's role, as looked up in `#cachedRoles`. Both are refreshed when the roles change.
   */
  #cachedRole: Role | undefined;
  #cachedRoles: Roles | undefined;

  /** `access` is undefined on a node without a TLS identity. */
  constructor(
    readonly caller: Caller,
    readonly access: AccessControl | undefined,
    private readonly clock: Clock,
  ) {}

  /**
   * Checks whether the caller may start a gRPC method. The permission `keys` passes here, because
   * each key is checked later. `audited` is like `admin`, but also logs the call.
   */
  checkMethod(call: string, permission: MethodPermission): KvError | undefined {
    if (permission === 'any' || permission === 'keys') return undefined;
    if (permission === 'node') {
      // The role in the certificate is enough. This check cannot wait for the access record,
      // because nodes need these very methods to read that record from each other.
      const { principal } = this.caller;
      if (principal === undefined || principal.role === 'node') return undefined;
      return this.#forbid(call, `may not call ${call}, which is for nodes`);
    }
    const role = this.#currentRole() ?? (permission === 'init' ? this.#initialRole() : undefined);
    if (role === undefined) return this.#missingRoleError(call);
    if (!role.grant.isAdmin) return this.#forbid(call, `may not call ${call}, which needs admin`);
    if (permission !== 'admin') this.recordAction(call, `called ${call}`);
    return undefined;
  }

  /** Checks that the node id in a peer's handshake matches the name in its certificate. */
  checkNodeId(call: string, nodeId: string): KvError | undefined {
    const { principal } = this.caller;
    if (principal === undefined || principal.name === nodeId) return undefined;
    return this.#deny('UNAUTHENTICATED', call, `${principal.name} claims to be another node`);
  }

  checkKey(call: string, key: Uint8Array, use: 'read' | 'write'): KvError | undefined {
    const role = this.#currentRole();
    if (role === undefined) return this.#missingRoleError(call);
    const { grant } = role;
    if (use === 'read' ? grant.mayRead(key) : grant.mayWrite(key)) return undefined;
    if (!isReserved(key)) {
      return this.#forbid(call, `may not ${use} this key; ${describeAllowedKeys(use, grant)}`, key);
    }
    // A role that may write all user keys (the empty prefix) may also write the reserved keys that
    // `kvctl doctor --probe` uses.
    if (isProbeKey(key) && grant.rules.write.includes('')) return undefined;
    if (compareKeys(key, ACCESS_KEY) !== 0) {
      return this.#forbid(call, `may not ${use} this key, which is reserved for internal use`, key);
    }
    // Any role that may scan all keys (empty bounds) may read the access record: it holds no
    // secrets, and backups must include it without admin permissions. Only admins may write it.
    const isAllowed = use === 'read' ? grant.mayScan(NO_BYTES, NO_BYTES) : grant.isAdmin;
    // A plaintext connection has the admin grant, but may neither read nor write this record.
    if (isAllowed && role !== PLAINTEXT_ROLE) return undefined;
    const needs = use === 'read' ? 'admin or the right to read all keys' : 'admin';
    return this.#forbid(call, `may not ${use} the access record, which needs ${needs}`, key);
  }

  /** Checks a read of the keys from `gte` (inclusive) to `lt` (exclusive). */
  checkRange(call: string, gte: Uint8Array, lt: Uint8Array): KvError | undefined {
    const role = this.#currentRole();
    if (role === undefined) return this.#missingRoleError(call);
    // Every role may read the range that `kv.ping` scans, because it holds no keys.
    if (role.grant.mayScan(gte, lt) || isPingRange(gte, lt)) return undefined;
    const allowed = describeAllowedKeys('read', role.grant);
    return this.#forbid(
      call,
      `may not read this range, which must be within a single prefix; ${allowed}`,
      gte,
    );
  }

  /**
   * Returns the caller's role, or the error that explains why it has none. The role is a different
   * object after the rules have changed.
   */
  resolveRole(call: string): Role | KvError {
    return this.#currentRole() ?? this.#missingRoleError(call);
  }

  /**
   * Counts one call against the role's rate limit. The call must just have passed another check,
   * which refreshes the cached role.
   */
  checkRate(): KvError | undefined {
    const rate = this.#cachedRole?.rate;
    if (rate === undefined || rate.tryAcquire(this.clock.monotonicMs())) return undefined;
    const role = this.caller.principal?.role ?? '';
    this.access?.onRateLimited?.(role);
    return new KvError(
      'OVERLOADED',
      `role ${role} is limited to ${rate.perSecond} calls a second on each node`,
    );
  }

  /** Writes an administrative action of the caller to the audit log. */
  recordAction(call: string, action: string): void {
    const { principal, from } = this.caller;
    const message = `${this.#callerDescription} ${action}`;
    this.access?.audit.record({ audit: 'admin', principal, from, call, message });
  }

  /**
   * Returns undefined if the caller is revoked, its role is not defined, or the node has not read
   * the roles yet. `#missingRoleError` tells these cases apart.
   */
  #currentRole(): Role | undefined {
    const { principal } = this.caller;
    if (principal === undefined) return PLAINTEXT_ROLE;
    const roles = this.access?.roles();
    if (roles !== this.#cachedRoles) {
      this.#cachedRoles = roles;
      // A revocation closes the connection, but calls that were already read may still arrive.
      this.#cachedRole =
        this.#revocationReason === undefined ? roles?.get(principal.role) : undefined;
    }
    return this.#cachedRole;
  }

  /** The caller's role before the node has read the roles. Only built-in roles grant anything. */
  #initialRole(): Role | undefined {
    if (this.#cachedRoles !== undefined || this.#revocationReason !== undefined) return undefined;
    const grant = BUILT_IN_ROLES.get(this.caller.principal?.role ?? '') ?? NO_GRANT;
    return { grant, rate: undefined };
  }

  #missingRoleError(call: string): KvError {
    const revocation = this.#revocationReason;
    if (revocation !== undefined) return this.#deny('UNAUTHENTICATED', call, revocation);
    if (this.#cachedRoles === undefined) {
      return new KvError(
        'UNAVAILABLE',
        'the node has not read the access record from a quorum yet',
      );
    }
    // The role may have been defined a moment ago, so the client should try again.
    const role = this.caller.principal?.role;
    const message = `the node knows no role ${role}; an admin can define it: kvctl role grant ${role} --write PREFIX`;
    return this.#deny('UNAVAILABLE', call, message);
  }

  get #revocationReason(): string | undefined {
    const { principal } = this.caller;
    return principal && this.access?.revocations.findRejectionReason(principal);
  }

  get #callerDescription(): string {
    const { principal } = this.caller;
    return principal
      ? `${principal.name} (role ${principal.role})`
      : 'a client without an identity';
  }

  #forbid(call: string, what: string, key?: Uint8Array): KvError {
    return this.#deny('FORBIDDEN', call, `${this.#callerDescription} ${what}`, key);
  }

  #deny(code: ErrorCode, call: string, message: string, key?: Uint8Array): KvError {
    const { principal, from } = this.caller;
    this.access?.audit.record({ audit: 'denied', principal, from, call, key, message });
    return new KvError(code, message);
  }
}

function describeAllowedKeys(use: 'read' | 'write', { rules: { read, write } }: Grant): string {
  const prefixes = use === 'read' ? [...read, ...write] : write;
  if (prefixes.length === 0) return `it may ${use} nothing`;
  return `it may ${use} keys that begin with ${prefixes.map((each) => JSON.stringify(each)).join(', ')}`;
}
