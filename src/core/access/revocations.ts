import type { Principal } from './caller.js';

/** Nodes with this feature accept a change of the access record that adds the state `revoked`. */
export const READMISSION_FEATURE = 'readmission';

/** Which certificates of an identity name are rejected. */
export interface Revocation {
  /**
   * - `revoked`: all of them. `atMs` is the time of the revocation.
   * - `readmitted`: those that were issued before `atMs`.
   * - `dated`: those whose validity starts before `atMs`. This is how releases up to 0.11.0 revoke.
   *   Nothing records whether a later certificate has readmitted the name on purpose, so such an
   *   entry keeps its meaning until an admin revokes or readmits the name.
   */
  readonly state: 'revoked' | 'readmitted' | 'dated';
  /** In Unix milliseconds. */
  readonly atMs: number;
}

export type RevocationsByName = ReadonlyMap<string, Revocation>;

export type CertificateDates = Pick<Principal, 'notBeforeMs' | 'renewedAtMs'>;

export function rejects({ state, atMs }: Revocation, certificate: CertificateDates): boolean {
  if (state === 'revoked') return true;
  return (state === 'dated' ? certificate.notBeforeMs : issuedAtMsOf(certificate)) < atMs;
}

export function issuedAtMsOf({ notBeforeMs, renewedAtMs = 0 }: CertificateDates): number {
  return Math.max(notBeforeMs, renewedAtMs);
}

/**
 * Returns the reason for rejecting a certificate, or undefined if it is not revoked. Where two times
 * decide, the message has both, because they come from the clocks of different machines.
 */
export function findRejectionReason(
  revocations: RevocationsByName,
  certificate: Pick<Principal, 'name'> & CertificateDates,
): string | undefined {
  const { name } = certificate;
  const revocation = revocations.get(name);
  if (revocation === undefined || !rejects(revocation, certificate)) return undefined;
  const [at, start, issued] = [
    revocation.atMs,
    certificate.notBeforeMs,
    issuedAtMsOf(certificate),
  ].map((ms) => new Date(ms).toISOString());
  return {
    revoked: `${name} was revoked at ${at}, and has not been readmitted`,
    readmitted: `${name} was revoked until ${at}, and needs a newer certificate than this one, issued at ${issued}`,
    dated: `${name} was revoked at ${at}, and this certificate is valid from ${start}`,
  }[revocation.state];
}

/**
 * The certificate revocations that are in force on a node. Code that accepts or opens a connection
 * checks the remote certificate here, and rechecks its open connections after each change.
 */
export class Revocations {
  #byName: RevocationsByName = new Map();
  readonly #listeners = new Set<() => void>();

  findRejectionReason(certificate: Pick<Principal, 'name'> & CertificateDates): string | undefined {
    return findRejectionReason(this.#byName, certificate);
  }

  /** Calls `listener` after each change, until the returned function is called. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  replace(byName: RevocationsByName): void {
    this.#byName = byName;
    for (const listener of this.#listeners) listener();
  }
}
