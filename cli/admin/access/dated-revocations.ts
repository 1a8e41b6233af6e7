import type { RevocationsByName } from '../../../src/core/access/revocations.js';

/** Returns a note about the revocations that a new certificate can still undo, if there are any. */
export function describeDatedRevocations(revocations: RevocationsByName): string[] {
  const names = [...revocations].filter(([, { state }]) => state === 'dated').map(([name]) => name);
  if (names.length === 0) return [];
  return [
    `A new certificate from cert add, cert-manager or another issuer still readmits these revoked names: ${names.join(', ')}. For each one that should stay out, run: kvctl revoke NAME`,
  ];
}
