// `planAccessRestore` merges the roles and revocations of a backup (`saved`) into those of the
// cluster (`current`). A revocation rejects a name's certificates from before its time.
// `issuedAtMs` has the start of each certificate that must stay valid, so a revocation after that
// start is skipped.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { planAccessRestore } from '../../../cli/commands/backup/access-plan.js';

// Few names and few times, so that the current and the saved record often overlap.
const byName = <T>(values: fc.Arbitrary<T>) =>
  fc
    .array(fc.tuple(fc.constantFrom('a', 'b', '__proto__'), values), { maxLength: 3 })
    .map((entries) => new Map(entries));
const times = byName(fc.nat(3));
const rules = fc.subarray(['x/', 'y/']).map((write) => ({ read: [], write }));
const records = fc.record({ roles: byName(rules), revoked: times });

test('a restore adds what the cluster lacks, and never changes a role or lifts a revocation', () =>
  fc.assert(
    fc.property(records, records, times, (current, saved, issuedAtMs) => {
      const { record, conflictingRoles, skippedRevocations } = planAccessRestore(
        current,
        saved,
        issuedAtMs,
      );
      expect(record.roles).toEqual(new Map([...saved.roles, ...current.roles]));
      for (const [name, { write }] of saved.roles)
        expect(conflictingRoles.includes(name)).toBe(
          record.roles.get(name)?.write.join() !== write.join(),
        );
      for (const [name, atMs] of current.revoked)
        expect(record.revoked.get(name)).toBeGreaterThanOrEqual(atMs);
      for (const [name, atMs] of saved.revoked) {
        const isNew = atMs > (current.revoked.get(name) ?? -1);
        const locksOut = atMs > (issuedAtMs.get(name) ?? Infinity);
        expect(skippedRevocations.includes(name)).toBe(isNew && locksOut);
        expect(record.revoked.get(name)).toBe(
          isNew && !locksOut ? atMs : current.revoked.get(name),
        );
      }
    }),
    { seed: 24, numRuns: 300 },
  ));
