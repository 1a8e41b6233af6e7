// `planAccessRestore` merges the roles and revocations of a backup (`saved`) into those of the
// cluster (`current`). `issuedAtMs` has the start of each certificate that must stay valid.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { listEssentialCertificates } from '../../../cli/admin/access/lockouts.js';
import { planAccessRestore } from '../../../cli/commands/backup/access-plan.js';
import { rejects, type Revocation } from '../../../src/core/access/revocations.js';

// Few names and few times, so that the current and the saved record often overlap.
const byName = <T>(values: fc.Arbitrary<T>) =>
  fc
    .array(fc.tuple(fc.constantFrom('a', 'b', '__proto__'), values), { maxLength: 3 })
    .map((entries) => new Map(entries));
const times = byName(fc.nat(3));
const rules = fc.subarray(['x/', 'y/']).map((write) => ({ read: [], write }));
const states = fc.constantFrom('revoked', 'readmitted', 'dated');
const revocations = byName(fc.record({ state: states, atMs: fc.nat(3) }));
const records = fc.record({ roles: byName(rules), revoked: revocations });

const isRejected = (revocation: Revocation | undefined, notBeforeMs: number) =>
  revocation !== undefined && rejects(revocation, { notBeforeMs });

test('a restore adds what the cluster lacks, and undoes no role, revocation or later readmission', () =>
  fc.assert(
    fc.property(records, records, times, (current, saved, issuedAtMs) => {
      const { record, conflictingRoles, skippedRevocations } = planAccessRestore(
        current,
        saved,
        new Map([...issuedAtMs].map(([name, notBeforeMs]) => [name, { notBeforeMs }])),
      );
      expect(record.roles).toEqual(new Map([...saved.roles, ...current.roles]));
      for (const [name, { write }] of saved.roles)
        expect(conflictingRoles.includes(name)).toBe(
          record.roles.get(name)?.write.join() !== write.join(),
        );
      for (const name of new Set([...current.revoked.keys(), ...saved.revoked.keys()])) {
        const [before, backup, after] = [current, saved, record].map((r) => r.revoked.get(name));
        const isOutdated = before?.state === 'readmitted' && before.atMs >= (backup?.atMs ?? 0);
        if (isOutdated) expect(after).toEqual(before);
        for (let startMs = 0; startMs <= 4; startMs++) {
          const wasRejected = isRejected(before, startMs);
          const isInBackup = !isOutdated && isRejected(backup, startMs);
          if (startMs === issuedAtMs.get(name))
            expect(isRejected(after, startMs)).toBe(wasRejected);
          else if (!skippedRevocations.includes(name))
            expect(isRejected(after, startMs)).toBe(wasRejected || isInBackup);
          else if (wasRejected) expect(isRejected(after, startMs)).toBe(true);
        }
        if (skippedRevocations.includes(name)) expect(issuedAtMs.has(name)).toBe(true);
      }
    }),
    { seed: 24, numRuns: 2_000 },
  ));

test("a member's revoked name still loses the certificates from before its revocation", () => {
  const empty = { roles: new Map(), revoked: new Map() };
  const saved = { ...empty, revoked: new Map([['n1', { state: 'revoked', atMs: 2 } as const]]) };
  const plan = planAccessRestore(empty, saved, new Map([['n1', { notBeforeMs: 3 }]]));
  expect(plan.record.revoked.get('n1')).toEqual({ state: 'dated', atMs: 2 });
  expect(plan.skippedRevocations).toEqual(['n1']);
});

test('a readmission is restored for a member whose renewal has kept its start', () => {
  const empty = { roles: new Map(), revoked: new Map() };
  const revoked = new Map([['n1', { state: 'readmitted', atMs: 2 } as const]]);
  const report = { peers: [], identity: { tls: true, issuedAtMs: 1, renewedAtMs: 3 } };
  const essential = listEssentialCertificates([{ id: 'n1', report } as never], {});
  const plan = planAccessRestore(empty, { ...empty, revoked }, essential);
  expect([plan.record.revoked, plan.skippedRevocations]).toEqual([revoked, []]);
});
