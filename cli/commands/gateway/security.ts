// Decides who may use the gateway. Every client acts with the gateway's identity, so the gateway
// accepts either local processes only, or only clients with a certificate.

import { constants } from 'node:crypto';
import type { IncomingMessage } from 'node:http';
import { createSecureContext, type TlsOptions } from 'node:tls';
import { messageOf } from '../../../src/core/errors.js';
import { parsePem, type Identity } from '../../../src/wire/tls/identity.js';
import { readPem } from '../../../src/wire/tls/identity-source.js';
import { usageError } from '../../output/failure.js';
import { HttpError } from './problem.js';

export interface ListenFlags {
  readonly port: number;
  readonly host?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly clientCa?: string;
}

export const DEFAULT_HOST = '127.0.0.1';
const LOOPBACK_HOSTS = [DEFAULT_HOST, '::1', 'localhost'];
/** Any port is accepted, because a tunnel may end at another one. */
const LOOPBACK_HOST_HEADER = /^(?:127\.0\.0\.1|localhost|\[::1\])(?::\d+)?$/i;
const TLS_FLAGS = '--tls-cert, --tls-key and --client-ca';

/** Returns undefined for plain HTTP. Throws unless the flags keep unauthenticated strangers out. */
export function loadTlsOptions(
  flags: ListenFlags,
  identity: Identity | undefined,
): TlsOptions | undefined {
  const { host = DEFAULT_HOST, tlsCert, tlsKey, clientCa } = flags;
  if ((tlsCert ?? tlsKey ?? clientCa) === undefined) {
    if (LOOPBACK_HOSTS.includes(host)) return undefined;
    throw usageError(
      `--host ${host}: anyone who can reach this address could act with the gateway's identity`,
      `Add ${TLS_FLAGS}, or listen on one of ${LOOPBACK_HOSTS.join(', ')}.`,
    );
  }
  if (tlsCert === undefined || tlsKey === undefined || clientCa === undefined)
    throw usageError(`${TLS_FLAGS} must be given together`);
  const clientCas = loadPem('--client-ca', clientCa, 'certificates').certificates;
  if (clientCas.some((ca) => identity?.roots.some((root) => root.publicKey.equals(ca.publicKey)))) {
    throw usageError(
      "--client-ca: is the cluster's CA, so even read-only and revoked identities would get the gateway's rights",
      "Create a separate CA for the gateway's clients.",
    );
  }
  const options: TlsOptions = {
    cert: loadPem('--tls-cert', tlsCert, 'certificates').certificates.join(''),
    key: loadPem('--tls-key', tlsKey, 'keys').keys[0]?.export({ type: 'pkcs8', format: 'pem' }),
    ca: clientCas.join(''),
    requestCert: true,
    rejectUnauthorized: true,
    // A resumed session would be accepted even if its certificate has since expired.
    secureOptions: constants.SSL_OP_NO_TICKET,
  };
  try {
    createSecureContext(options);
  } catch (error) {
    throw usageError(`--tls-cert and --tls-key cannot be used together: ${messageOf(error)}`);
  }
  return options;
}

/** An empty file must be an error: given no CA, Node.js would trust all public ones. */
function loadPem(flag: string, path: string, required: 'certificates' | 'keys') {
  try {
    const contents = parsePem(readPem(path));
    if (contents[required].length === 0) throw new Error(`it has no ${required} in PEM format`);
    return contents;
  } catch (error) {
    throw usageError(`${flag}: ${path}: ${messageOf(error)}`);
  }
}

/**
 * Rejects requests from the pages of other sites. Such a page can make a browser send requests to a
 * local port, even under the site's own host name (DNS rebinding). With TLS, the browser itself
 * rejects a host name that is not in the gateway's certificate.
 */
export function rejectOtherSites({ headers }: IncomingMessage, scheme: 'http' | 'https'): void {
  const { host = '', origin, 'sec-fetch-site': site } = headers;
  if (scheme === 'http' && !LOOPBACK_HOST_HEADER.test(host))
    throw new HttpError('OTHER_SITE', `Host: must be 127.0.0.1, localhost or [::1], not "${host}"`);
  // Browsers send no Origin for images and scripts, but they do send Sec-Fetch-Site.
  const isOtherOrigin = origin !== undefined && origin !== `${scheme}://${host}`;
  if (isOtherOrigin || site === 'cross-site' || site === 'same-site')
    throw new HttpError('OTHER_SITE', 'Origin: pages of other sites cannot use the gateway');
}
