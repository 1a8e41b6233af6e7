// Loads the gateway's HTTPS certificate and its clients' CA, and follows changes of their files.

import { constants, type X509Certificate } from 'node:crypto';
import { createSecureContext, type TlsOptions } from 'node:tls';
import { messageOf } from '../../src/core/errors.js';
import { parseValidity } from '../../src/wire/tls/certificate.js';
import { parsePem, type Identity } from '../../src/wire/tls/identity.js';
import { readPem } from '../../src/wire/tls/identity-source.js';
import { usageError } from '../output/failure.js';
import type { GatewayFlags } from './flags.js';

export interface HttpsFiles {
  readonly options: TlsOptions;
  readonly expiresAtMs: number;
  /** Empty if clients need no certificate. */
  readonly clientCas: readonly X509Certificate[];
  /** The contents of the files, by which a change is detected. */
  readonly text: string;
}

/**
 * Returns undefined for plain HTTP, and `previous` if no file has changed. Throws if the files
 * cannot be used. `identity` is the one that all clients share, if there is one.
 */
export function loadHttpsFiles(
  { tlsCert, tlsKey, clientCa }: GatewayFlags,
  identity: Identity | undefined,
  previous?: HttpsFiles,
): HttpsFiles | undefined {
  if (tlsCert === undefined || tlsKey === undefined) return undefined;
  const certFile = readFile('--tls-cert', tlsCert);
  const keyFile = readFile('--tls-key', tlsKey);
  const caFile = clientCa === undefined ? undefined : readFile('--client-ca', clientCa);
  const text = [certFile.text, keyFile.text, caFile?.text].join('\0');
  if (text === previous?.text) return previous;
  const clientCas = caFile?.parse('certificates') ?? [];
  if (clientCas.some((ca) => identity?.roots.some((root) => root.publicKey.equals(ca.publicKey)))) {
    throw usageError(
      "--client-ca: is the cluster's CA, so even read-only and revoked identities would get the gateway's rights",
      "Create a separate CA for the gateway's clients.",
    );
  }
  const chain = certFile.parse('certificates');
  const options: TlsOptions = {
    cert: chain.join(''),
    key: keyFile.parse('keys')[0]?.export({ type: 'pkcs8', format: 'pem' }),
    ...(caFile && {
      ca: clientCas.join(''),
      requestCert: true,
      rejectUnauthorized: true,
      // A resumed session would be accepted even if its certificate has since expired.
      secureOptions: constants.SSL_OP_NO_TICKET,
    }),
  };
  try {
    createSecureContext(options);
  } catch (error) {
    throw usageError(`--tls-cert and --tls-key cannot be used together: ${messageOf(error)}`);
  }
  const expiresAtMs = parseValidity(chain[0] as X509Certificate).notAfterMs;
  return { options, expiresAtMs, clientCas, text };
}

function readFile(flag: string, path: string) {
  const explain = <T>(action: () => T): T => {
    try {
      return action();
    } catch (error) {
      throw usageError(`${flag}: ${path}: ${messageOf(error)}`);
    }
  };
  const text = explain(() => readPem(path));
  /** An empty file must be an error: given no CA, Node.js would trust all public ones. */
  const parse = <Kind extends 'certificates' | 'keys'>(kind: Kind) =>
    explain(() => {
      const found = parsePem(text)[kind];
      if (found.length === 0) throw new Error(`it has no ${kind} in PEM format`);
      return found;
    });
  return { text, parse };
}
