// Creates the keys and X.509 certificates for `kvctl cert`: a self-signed certificate authority
// (CA), and the certificates that it issues to nodes and clients.

// @peculiar/x509 needs reflect-metadata to be loaded first.
// oxlint-disable-next-line import/no-unassigned-import
import 'reflect-metadata';
import {
  createPublicKey,
  generateKeyPairSync,
  randomBytes,
  webcrypto,
  X509Certificate,
  type KeyObject,
} from 'node:crypto';
import { isIP } from 'node:net';
import * as x509 from '@peculiar/x509';
import {
  encodeKeyPeriod,
  KEY_PERIOD_OID,
  type Validity,
} from '../../../src/wire/tls/certificate.js';

/** A private key and its certificate. */
export interface CertifiedKey {
  readonly key: KeyObject;
  readonly certificate: X509Certificate;
}

export interface CertificateRequest extends Validity {
  readonly name: string;
  readonly uris: readonly string[];
  /** Host names and IP addresses. Only a certificate that has some can be used by a server. */
  readonly hosts: readonly string[];
}

const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };

/**
 * Creates a CA. With `renewed`, it keeps that CA's key and name, so that the certificates it has
 * signed stay valid.
 */
export function issueAuthority(
  cluster: string,
  validity: Validity,
  renewed?: CertifiedKey,
): Promise<CertifiedKey> {
  const key = renewed?.key ?? generatePrivateKey();
  // Some TLS libraries find an issuer by its name alone, so two CAs must not share one.
  const name =
    renewed === undefined
      ? new x509.Name([{ O: [cluster] }, { CN: [`Quorate CA ${randomBytes(4).toString('hex')}`] }])
      : parseSubjectName(renewed);
  return signCertificate({ name, key }, { name, key }, validity, [
    // Arguments: it is a CA, no intermediate CA may follow it, and the extension is critical.
    new x509.BasicConstraintsExtension(true, 0, true),
    new x509.KeyUsagesExtension(
      x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign,
      /* critical */ true,
    ),
  ]);
}

/** Creates a new key, and a certificate for it that is signed by `authority`. */
export function issueCertificate(
  authority: CertifiedKey,
  request: CertificateRequest,
): Promise<CertifiedKey> {
  const { name, uris, hosts, renewedAtMs } = request;
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  const subject = { name: new x509.Name([{ CN: [name] }]), key: generatePrivateKey() };
  return signCertificate(
    subject,
    { name: parseSubjectName(authority), key: authority.key },
    request,
    [
      // Arguments: it is not a CA, it has no path length, and the extension is critical.
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, /* critical */ true),
      new x509.ExtendedKeyUsageExtension(
        hosts.length > 0 ? [serverAuth, clientAuth] : [clientAuth],
      ),
      new x509.SubjectAlternativeNameExtension([
        ...uris.map((value) => ({ type: 'url', value }) as const),
        ...hosts.map((value) => ({ type: isIP(value) === 0 ? 'dns' : 'ip', value }) as const),
      ]),
      // If a certificate keeps the start of its predecessor, the extension "private key usage
      // period" records the time of renewal.
      ...(renewedAtMs === undefined
        ? []
        : [
            new x509.Extension(
              KEY_PERIOD_OID,
              /* critical */ false,
              new Uint8Array(encodeKeyPeriod(renewedAtMs)),
            ),
          ]),
    ],
  );
}

/** The subject or issuer of a certificate. `key` is its private key. */
interface Party {
  readonly name: x509.Name;
  readonly key: KeyObject;
}

export async function signCertificate(
  subject: Party,
  issuer: Party,
  validity: Validity,
  extensions: readonly x509.Extension[],
): Promise<CertifiedKey> {
  const pkcs8 = issuer.key.export({ type: 'pkcs8', format: 'der' });
  const certificate = await x509.X509CertificateGenerator.create({
    subject: subject.name,
    issuer: issuer.name,
    notBefore: new Date(validity.notBeforeMs),
    notAfter: new Date(validity.notAfterMs),
    publicKey: derivePublicKey(subject),
    signingKey: await webcrypto.subtle.importKey(
      'pkcs8',
      pkcs8,
      ALGORITHM,
      /* extractable */ false,
      ['sign'],
    ),
    signingAlgorithm: ALGORITHM,
    extensions: [
      ...extensions,
      await x509.SubjectKeyIdentifierExtension.create(derivePublicKey(subject)),
      await x509.AuthorityKeyIdentifierExtension.create(derivePublicKey(issuer)),
    ],
  });
  return { key: subject.key, certificate: new X509Certificate(certificate.toString('pem')) };
}

export function generatePrivateKey(): KeyObject {
  return generateKeyPairSync('ec', { namedCurve: ALGORITHM.namedCurve }).privateKey;
}

function derivePublicKey({ key }: Party): x509.PublicKey {
  return new x509.PublicKey(
    createPublicKey(key).export({ type: 'spki', format: 'pem' }).toString(),
  );
}

export function parseSubjectName({ certificate }: CertifiedKey): x509.Name {
  return new x509.X509Certificate(certificate.toString()).subjectName;
}
