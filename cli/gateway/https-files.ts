// Loads the gateway's HTTPS certificate and its clients' CAs, and reloads them when their files
// change. If the certificate becomes unusable, the previous one stays in use. If the file of CAs
// becomes unusable, all clients are refused.

import { constants, type X509Certificate } from 'node:crypto';
import { statSync } from 'node:fs';
import { createSecureContext, type TlsOptions } from 'node:tls';
import { messageOf } from '../../src/core/errors.js';
import { haveSameKey, parseValidity } from '../../src/wire/tls/certificate.js';
import { parsePem, type Identity } from '../../src/wire/tls/identity.js';
import { readPem } from '../../src/wire/tls/identity-source.js';
import { usageError } from '../output/failure.js';
import type { GatewayFlags } from './flags.js';
import type { GatewayLog } from './gateway-log.js';

interface OwnCertificate {
  /** The contents of both files, by which a change is detected. */
  readonly text: string;
  readonly options: Pick<TlsOptions, 'cert' | 'key'>;
  readonly expiresAtMs: number;
}

interface ClientCas {
  /** A summary of the file's metadata, which changes whenever its contents or permissions do. */
  readonly stamp: string | undefined;
  readonly cas: readonly X509Certificate[];
}

const NO_CAS: readonly X509Certificate[] = [];

export class HttpsFiles {
  #own: OwnCertificate;
  #isOwnOutdated = false;
  /** Undefined without `--client-ca`, and while its file cannot be used. */
  #clientCas: ClientCas | undefined;

  private constructor(
    private readonly certPath: string,
    private readonly keyPath: string,
    private readonly caPath: string | undefined,
    private readonly identity: Identity | undefined,
  ) {
    this.#own = loadOwnCertificate(certPath, keyPath);
    this.#clientCas = caPath === undefined ? undefined : loadClientCas(caPath, identity);
  }

  /**
   * Returns undefined for plain HTTP. Throws if the files cannot be used. `identity` is the
   * gateway's own certificate for the cluster, if it has one. The cluster's CA is refused as
   * `--client-ca`.
   */
  static load(
    { tlsCert, tlsKey, clientCa }: GatewayFlags,
    identity: Identity | undefined,
  ): HttpsFiles | undefined {
    if (tlsCert === undefined || tlsKey === undefined) return undefined;
    return new HttpsFiles(tlsCert, tlsKey, clientCa, identity);
  }

  get options(): TlsOptions {
    if (this.caPath === undefined) return this.#own.options;
    return {
      ...this.#own.options,
      // An empty list trusts nobody. Given an empty string, Node.js would trust all public CAs.
      ca: this.clientCas.map(String),
      requestCert: true,
      rejectUnauthorized: true,
      // A resumed session would be accepted even if its certificate has since expired.
      secureOptions: constants.SSL_OP_NO_TICKET,
    };
  }

  get expiresAtMs(): number {
    return this.#own.expiresAtMs;
  }

  get clientCas(): readonly X509Certificate[] {
    return this.#clientCas?.cas ?? NO_CAS;
  }

  /**
   * Whether `--tls-cert` or `--tls-key` is unusable, so that the previous certificate is served.
   */
  get isCertificateOutdated(): boolean {
    return this.#isOwnOutdated;
  }

  /**
   * Whether the file of `--client-ca` is unusable. No CA is trusted then, because the operator may
   * have removed any of them.
   */
  get refusesAllClients(): boolean {
    return this.caPath !== undefined && this.#clientCas === undefined;
  }

  /** Reads the files again, and returns whether `options` has changed. */
  reload(log: GatewayLog): boolean {
    const [own, clientCas] = [this.#own, this.#clientCas];
    // The two failures have different codes, so that the log does not combine them as repeats.
    const report = (code: string, effect: string, error: unknown): void =>
      log.writeCombined('error', 'gateway.file-invalid', `${effect}: ${messageOf(error)}`, {
        code,
      });
    try {
      this.#own = loadOwnCertificate(this.certPath, this.keyPath, own);
      this.#isOwnOutdated = false;
    } catch (error) {
      this.#isOwnOutdated = true;
      report('TLS_CERT', 'the previous HTTPS certificate stays in use', error);
    }
    try {
      if (this.caPath !== undefined)
        this.#clientCas = loadClientCas(this.caPath, this.identity, clientCas);
    } catch (error) {
      this.#clientCas = undefined;
      report('CLIENT_CA', 'all clients are refused until this file is repaired', error);
    }
    const hasChanged = this.#own !== own || this.#clientCas !== clientCas;
    if (hasChanged && !this.isCertificateOutdated && !this.refusesAllClients) {
      const until = new Date(this.expiresAtMs).toISOString();
      log.write('info', 'gateway.certificate', `loaded the HTTPS files, valid until ${until}`);
    }
    return hasChanged;
  }
}

function loadOwnCertificate(
  certPath: string,
  keyPath: string,
  previous?: OwnCertificate,
): OwnCertificate {
  const certFile = readFile('--tls-cert', certPath);
  const keyFile = readFile('--tls-key', keyPath);
  const text = `${certFile.text}\0${keyFile.text}`;
  if (text === previous?.text) return previous;
  const chain = certFile.parse('certificates');
  const options = {
    cert: chain.join(''),
    key: keyFile.parse('keys')[0]?.export({ type: 'pkcs8', format: 'pem' }),
  };
  try {
    createSecureContext(options);
  } catch (error) {
    throw usageError(`--tls-cert and --tls-key cannot be used together: ${messageOf(error)}`);
  }
  return { text, options, expiresAtMs: parseValidity(chain[0] as X509Certificate).notAfterMs };
}

function loadClientCas(
  path: string,
  identity: Identity | undefined,
  previous?: ClientCas,
): ClientCas {
  // An unchanged file is not opened again. Otherwise, running out of file handles would make the
  // file unusable, and disconnect all clients.
  const stamp = readStamp(path);
  if (stamp !== undefined && stamp === previous?.stamp) return previous;
  const cas = readFile('--client-ca', path).parse('certificates');
  if (cas.some((ca) => identity?.roots.some((root) => haveSameKey(root, ca)))) {
    throw usageError(
      "--client-ca: is the cluster's CA, so even read-only and revoked identities would get the gateway's rights",
      "Create a separate CA for the gateway's clients.",
    );
  }
  return { stamp, cas };
}

function readStamp(path: string): string | undefined {
  try {
    const { dev, ino, size, ctimeNs } = statSync(path, { bigint: true });
    return [dev, ino, size, ctimeNs].join();
  } catch {
    // Reading the file reports the reason.
    return undefined;
  }
}

/** Reads a PEM file. Errors of reading it, and of the returned `parse`, name the flag and path. */
function readFile(flag: string, path: string) {
  const explain = <T>(action: () => T): T => {
    try {
      return action();
    } catch (error) {
      throw usageError(`${flag}: ${path}: ${messageOf(error)}`);
    }
  };
  const text = explain(() => readPem(path));
  const parse = <Kind extends 'certificates' | 'keys'>(kind: Kind) =>
    explain(() => {
      const found = parsePem(text)[kind];
      if (found.length === 0) throw new Error(`it has no ${kind} in PEM format`);
      return found;
    });
  return { text, parse };
}
