// Reads the identity and validity period from an X.509 certificate. A Quorate certificate names its
// holder in a SPIFFE-style URI: quorate://CLUSTER/ROLE/NAME.

import type { X509Certificate } from 'node:crypto';
import type { Principal } from '../../core/access/caller.js';

export const NODE_ROLE = 'node';

/** A certificate's validity period, in milliseconds since the Unix epoch. */
export interface Validity {
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
  /**
   * When the certificate was issued, if it keeps the `notBeforeMs` of its predecessor, so that a
   * dated revocation of the predecessor also applies to it.
   */
  readonly renewedAtMs?: number;
}

/**
 * The identity that a certificate states. It proves nothing until OpenSSL has verified the
 * certificate.
 */
export interface CertificateHolder extends Principal, Validity {
  readonly cluster: string;
}

const URI = /^URI:quorate:\/\/([\w.-]{1,64})\/([\w.-]{1,64})\/([\w.-]{1,64})$/;
export const URI_RULE = 'exactly one URI quorate://CLUSTER/ROLE/NAME';

/**
 * Returns undefined unless the certificate has exactly one Quorate URI, and that URI is
 * well-formed.
 */
export function parseHolder(certificate: X509Certificate): CertificateHolder | undefined {
  // Node.js quotes a name that contains a comma, and escapes the comma, so this never splits a
  // name.
  const names = (certificate.subjectAltName ?? '').split(', ');
  const [uri = '', second] = names.filter((name) => /^URI:"?quorate:/i.test(name));
  const match = URI.exec(uri);
  if (match === null || second !== undefined) return undefined;
  const [, cluster = '', role = '', name = ''] = match;
  return { cluster, role, name, serial: certificate.serialNumber, ...parseValidity(certificate) };
}

/** X.509's "private key usage period". Its start records a certificate's `renewedAtMs`. */
export const KEY_PERIOD_OID = '2.5.29.16';
/** The DER of that extension's value, up to its start time: SEQUENCE { [0] GeneralizedTime }. */
const KEY_PERIOD_HEADER = '3011800f';
/**
 * The DER of the whole extension, up to the same place. Node.js does not parse this extension, so
 * `parseValidity` searches the certificate for these bytes.
 */
const KEY_PERIOD_EXTENSION = Buffer.from(`0603551d100413${KEY_PERIOD_HEADER}`, 'hex');
const GENERALIZED_TIME = /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z$/;
const GENERALIZED_TIME_BYTES = 15;

/** Returns the value of the extension {@link KEY_PERIOD_OID}. */
export function encodeKeyPeriod(renewedAtMs: number): Buffer {
  const time = formatCertificateTime(renewedAtMs).replaceAll(/[-:T]/g, '');
  return Buffer.concat([Buffer.from(KEY_PERIOD_HEADER, 'hex'), Buffer.from(time)]);
}

export function parseValidity({ validFrom, validTo, raw }: X509Certificate): Validity {
  const validity = { notBeforeMs: Date.parse(validFrom), notAfterMs: Date.parse(validTo) };
  const extensionAt = raw.indexOf(KEY_PERIOD_EXTENSION);
  if (extensionAt === -1) return validity;
  const timeAt = extensionAt + KEY_PERIOD_EXTENSION.length;
  const time = raw.toString('latin1', timeAt, timeAt + GENERALIZED_TIME_BYTES);
  const renewedAtMs = Date.parse(time.replace(GENERALIZED_TIME, '$1-$2-$3T$4:$5:$6Z'));
  return Number.isNaN(renewedAtMs) ? validity : { ...validity, renewedAtMs };
}

/** Returns the time from a certificate's issue to its expiry. */
export function lifetimeMsOf({ notBeforeMs, notAfterMs, renewedAtMs }: Validity): number {
  return notAfterMs - (renewedAtMs ?? notBeforeMs);
}

/** Returns whether the last fifth of the lifetime has begun, which is when warnings start. */
export function expiresSoon(validity: Validity, nowMs: number): boolean {
  return validity.notAfterMs - nowMs <= lifetimeMsOf(validity) / 5;
}

/**
 * Explains why the certificate is not valid at `nowMs`, or returns undefined. The message includes
 * both times, because either clock may be wrong.
 */
export function checkValidityPeriod(
  holderName: string,
  validity: Validity,
  nowMs: number,
): string | undefined {
  const { notBeforeMs, notAfterMs } = validity;
  if (notBeforeMs <= nowMs && nowMs < notAfterMs) return undefined;
  const what =
    nowMs < notBeforeMs
      ? `is not valid before ${formatCertificateTime(notBeforeMs)}`
      : `expired at ${formatCertificateTime(notAfterMs)}`;
  return `the certificate of ${holderName} ${what}, and it is ${formatCertificateTime(nowMs)} now`;
}

/** Formats a time as `2026-12-17T09:30:00Z`, without the milliseconds, which certificates lack. */
export function formatCertificateTime(ms: number): string {
  return Number.isNaN(ms)
    ? 'an unreadable time'
    : `${new Date(ms).toISOString().slice(0, -'.000Z'.length)}Z`;
}

/**
 * Compares the exported public keys. If two keys differ in type, `KeyObject.equals` would leave an
 * error behind in OpenSSL, and the next valid private key would then fail to load.
 */
export function haveSameKey(
  a: Pick<X509Certificate, 'publicKey'>,
  b: Pick<X509Certificate, 'publicKey'>,
): boolean {
  const format = { type: 'spki', format: 'der' } as const;
  return a.publicKey.export(format).equals(b.publicKey.export(format));
}

export function isSignedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
}

/**
 * Returns the public key in base64. It identifies a CA, because it stays the same when the CA's
 * certificate is renewed.
 */
export function exportPublicKey({ publicKey }: X509Certificate): string {
  return publicKey.export({ type: 'spki', format: 'der' }).toString('base64');
}
