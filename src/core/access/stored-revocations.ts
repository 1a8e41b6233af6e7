// Converts revocations to and from their stored form: one time for each name. Release 0.11.0 reads
// that form as "reject the certificates that start before this time", and keeps it when it changes
// the record. So its nodes enforce all three states, during an upgrade and after a downgrade.
//
// | State        | Stored as                                                                 |
// | ------------ | ------------------------------------------------------------------------- |
// | `dated`      | The time                                                                  |
// | `revoked`    | The time plus 4,000 years                                                 |
// | `readmitted` | The time, and the same time under a second name: `readmitted.` and a hash |

import { createHash } from 'node:crypto';
import { invalidArgument } from '../errors.js';
import type { Revocation, RevocationsByName } from './revocations.js';

/**
 * The calendar repeats every 400 years, so adding this changes only the year's first digit. No
 * certificate starts that late, and nodes of 0.11.0 store no such time on their own, because they
 * refuse one that is ahead of their clock.
 */
const REVOKED_OFFSET_MS = Date.UTC(1970 + 4_000, 0);
const MARKER_PATTERN = /^readmitted\.[\da-f]{32}$/;

/** The name itself may be too long to take a prefix. */
function markerOf(name: string): string {
  return `readmitted.${createHash('sha256').update(name).digest('hex').slice(0, 32)}`;
}

export function toStoredTimes(revocations: RevocationsByName): Map<string, number> {
  const times = new Map<string, number>();
  for (const [name, { state, atMs }] of revocations) {
    if (MARKER_PATTERN.test(name)) throw invalidArgument(`revoked.${name}`, 'the name is reserved');
    times.set(name, state === 'revoked' ? atMs + REVOKED_OFFSET_MS : atMs);
    if (state === 'readmitted') times.set(markerOf(name), atMs);
  }
  return times;
}

export function fromStoredTimes(times: ReadonlyMap<string, number>): RevocationsByName {
  const revocations = new Map<string, Revocation>();
  for (const [name, atMs] of times) {
    if (MARKER_PATTERN.test(name)) continue;
    // A marker has another time if 0.11.0 has revoked the name again.
    const state = times.get(markerOf(name)) === atMs ? 'readmitted' : 'dated';
    const isRevoked = atMs >= REVOKED_OFFSET_MS;
    revocations.set(
      name,
      isRevoked ? { state: 'revoked', atMs: atMs - REVOKED_OFFSET_MS } : { state, atMs },
    );
  }
  return revocations;
}
