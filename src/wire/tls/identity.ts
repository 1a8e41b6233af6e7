// Parses and validates an identity file: PEM text with a private key, its certificate, the trusted
// CAs and, optionally, the cluster's member list.

import { createPrivateKey, X509Certificate, type KeyObject } from 'node:crypto';
import { createSecureContext, type SecureContext, type SecureContextOptions } from 'node:tls';
import {
  checkValidityPeriod,
  parseHolder,
  isSignedBy,
  NODE_ROLE,
  URI_RULE,
  parseValidity,
  type CertificateHolder,
} from './certificate.js';

/** The TLS credentials of a node or client, the CAs that it trusts, and its cluster's addresses. */
export interface Identity extends Pick<PemContents, 'members' | 'founders'> {
  /** The cluster, role and name that the certificate states. */
  readonly holder: CertificateHolder;
  readonly certificate: X509Certificate;
  /** The certificate's chain of CAs, from its issuer up to the root. */
  readonly issuers: readonly X509Certificate[];
  /** The trusted root CAs. There are two while the CA is being replaced. */
  readonly roots: readonly X509Certificate[];
  readonly context: SecureContext;
  /**
   * The result contains the private key. This is a function so that printing an identity cannot
   * reveal the key.
   */
  tlsOptions(): SecureContextOptions;
}

export interface PemContents {
  readonly keys: readonly KeyObject[];
  readonly certificates: readonly X509Certificate[];
  /** `ID=HOST:PORT/ZONE,...`, if the file has a member list. */
  readonly members: string | undefined;
  /** The cluster's original members, if nodes have been added since its first start. */
  readonly founders?: string | undefined;
}

const PEM_BLOCK = /-----BEGIN ([A-Z\d ]+)-----([^-]*)-----END \1-----/g;
/** The OIDs of the extended key usages serverAuth and clientAuth. */
const SERVER_AND_CLIENT_AUTH = ['1.3.6.1.5.5.7.3.1', '1.3.6.1.5.5.7.3.2'];

/**
 * Throws an Error that describes the problem. No message quotes the text, because it contains a
 * secret.
 */
export function parsePem(text: string): PemContents {
  // Matches both `BEGIN ENCRYPTED PRIVATE KEY` and the legacy header `Proc-Type: 4,ENCRYPTED`.
  if (/(?:BEGIN |4,)ENCRYPTED/.test(text)) {
    throw new Error('its private key is encrypted; decrypt it with `openssl pkey`');
  }
  if (/-----(?:BEGIN|END)/.test(text.replaceAll(PEM_BLOCK, ''))) {
    throw new Error('it is incomplete: a PEM block is cut off');
  }
  const keys: KeyObject[] = [];
  const certificates: X509Certificate[] = [];
  for (const [, label = '', body = ''] of text.matchAll(PEM_BLOCK)) {
    // Text that has passed through YAML or a shell may be indented, or have lost its line breaks.
    const pem = `-----BEGIN ${label}-----\n${body.trim().replaceAll(/\s+/g, '\n')}\n-----END ${label}-----\n`;
    try {
      if (label === 'CERTIFICATE') certificates.push(new X509Certificate(pem));
      else if (label.endsWith('PRIVATE KEY')) keys.push(createPrivateKey(pem));
    } catch (cause) {
      throw new Error(`a ${label.toLowerCase()} in it is damaged`, { cause });
    }
  }
  // Outside the PEM blocks, the file may have the lines `founders: LIST` and `members: LIST`.
  const founders = /(?:^|\s)founders: +(\S+)/.exec(text)?.[1];
  return {
    keys,
    certificates,
    founders,
    members: /(?:^|\s)members: +((?:[^\s,]+, *)*\S+)/.exec(text)?.[1],
  };
}

/**
 * Like {@link parsePem}, but also checks that the key, certificate and CAs match. Their order and
 * dates are not checked.
 */
export function parseIdentity(text: string): Identity {
  const { keys, certificates, members, founders } = parsePem(text);
  const [key] = keys;
  if (key === undefined) throw new Error('it has no private key in PEM form');
  const certificate = certificates.find((each) => each.checkPrivateKey(key));
  if (certificate === undefined)
    throw new Error('it has no certificate that matches its private key');
  if (certificate.ca) {
    throw new Error('it is the file of a CA, not an identity; `kvctl cert add` makes one');
  }
  if (keys.length > 1) throw new Error('it has more than one private key');
  const holder = parseHolder(certificate);
  if (holder === undefined) throw new Error(`its certificate must have ${URI_RULE}`);
  // A bundle may still contain the old certificate of a renewed CA. Prefer the one that expires
  // last.
  const authorities = certificates
    .filter(({ ca }) => ca)
    .sort((a, b) => parseValidity(b).notAfterMs - parseValidity(a).notAfterMs);
  // A root CA is one that has signed its own certificate.
  const roots = authorities.filter((each) => isSignedBy(each, each));
  const issuers = buildIssuerChain(certificate, authorities, roots);
  const tlsOptions = (): SecureContextOptions => ({
    key: key.export({ type: 'pkcs8', format: 'pem' }),
    // The chain that is presented omits its last element, the root, which the other side has.
    cert: [certificate, ...issuers.slice(0, -1)].map(String).join(''),
    ca: roots.map(String),
    minVersion: 'TLSv1.3',
  });
  const context = createSecureContext(tlsOptions());
  return { holder, members, founders, certificate, issuers, roots, context, tlsOptions };
}

function buildIssuerChain(
  certificate: X509Certificate,
  authorities: readonly X509Certificate[],
  roots: readonly X509Certificate[],
): X509Certificate[] {
  const issuer = authorities.find((each) => isSignedBy(certificate, each));
  if (issuer === undefined)
    throw new Error('its certificate does not chain to a root CA in the file');
  if (roots.includes(issuer)) return [issuer];
  const others = authorities.filter((each) => each !== issuer);
  return [issuer, ...buildIssuerChain(issuer, others, roots)];
}

/**
 * Returns why others would refuse this identity at `nowMs`, or undefined if they would accept it.
 */
export function findIdentityProblem(
  { holder, certificate, issuers }: Identity,
  nowMs: number,
): string | undefined {
  // `keyUsage` lists the extended key usages. A certificate that states none may be used for
  // anything.
  const usages = (certificate.keyUsage as string[] | undefined) ?? SERVER_AND_CLIENT_AUTH;
  if (holder.role === NODE_ROLE && !SERVER_AND_CLIENT_AUTH.every((id) => usages.includes(id))) {
    return 'the certificate of a node must allow both server and client authentication';
  }
  return [
    checkValidityPeriod(holder.name, holder, nowMs),
    ...issuers.map((issuer) => checkValidityPeriod('its CA', parseValidity(issuer), nowMs)),
  ].find((problem) => problem !== undefined);
}

/**
 * Returns the addresses in the member list. For example, `a=h1:7000/z1,b=h2:7000/z2` yields
 * `h1:7000,h2:7000`.
 */
export function parseMemberEndpoints({ members }: Identity): string | undefined {
  return members?.replaceAll(/[^,=]*=|\/[^,]*/g, '');
}
