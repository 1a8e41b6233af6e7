import { BUILT_IN_ROLES, Grant, type RoleRules } from './grant.js';

/**
 * A role's permissions and rate limiter on one node. All connections with that role share this
 * object, and therefore the rate limit.
 */
export interface Role {
  readonly grant: Grant;
  readonly rate: RateLimit | undefined;
}

export type Roles = ReadonlyMap<string, Role>;

/**
 * Builds the table of built-in and custom roles. A role whose rate limit is unchanged keeps its
 * token bucket from the `previous` table.
 */
export function buildRoles(custom: ReadonlyMap<string, RoleRules>, previous?: Roles): Roles {
  const roles = new Map<string, Role>();
  for (const [name, rules] of custom) {
    const { perSecond } = rules;
    let rate = previous?.get(name)?.rate;
    if (perSecond === undefined) rate = undefined;
    else if (rate?.perSecond !== perSecond) rate = new RateLimit(perSecond);
    roles.set(name, { grant: new Grant(rules), rate });
  }
  for (const [name, grant] of BUILT_IN_ROLES) roles.set(name, { grant, rate: undefined });
  return roles;
}

/** A token bucket that holds one second's worth of calls, and starts full. */
class RateLimit {
  #tokens = 0;
  /** Starts at -Infinity, so that the first call fills the bucket. */
  #refilledAtMs = Number.NEGATIVE_INFINITY;

  constructor(readonly perSecond: number) {}

  /** Takes a token for one call, or returns false if there is none. `nowMs` is monotonic time. */
  tryAcquire(nowMs: number): boolean {
    const earned = ((nowMs - this.#refilledAtMs) * this.perSecond) / 1_000;
    this.#tokens = Math.min(this.#tokens + earned, this.perSecond);
    this.#refilledAtMs = nowMs;
    if (this.#tokens < 1) return false;
    this.#tokens -= 1;
    return true;
  }
}
