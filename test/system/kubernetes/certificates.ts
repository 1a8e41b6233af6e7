import { parseAllDocuments } from 'yaml';
import type { Operator } from './operator.js';

interface Certificate {
  readonly kind: string;
  readonly spec: {
    readonly secretName: string;
    readonly commonName: string;
    readonly isCA?: boolean;
    readonly uris: readonly string[];
    readonly dnsNames?: readonly string[];
    readonly usages: readonly string[];
  };
}

const CREATE = 'openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 90';

/**
 * Stands in for cert-manager: creates a Secret for each Certificate in the manifests, with OpenSSL.
 */
export async function issueCertificates(operator: Operator, manifests: string): Promise<void> {
  await operator.run(`${CREATE} -days 3650 -subj /CN=CA -keyout ca.key -out ca.crt`);
  for (const document of parseAllDocuments(manifests)) {
    const { kind, spec } = document.toJS() as Certificate;
    if (kind !== 'Certificate' || spec.isCA) continue;
    const { secretName, commonName, uris, dnsNames = [], usages } = spec;
    const names = [...uris.map((uri) => `URI:${uri}`), ...dnsNames.map((name) => `DNS:${name}`)];
    const sides = ['server', 'client'].filter((side) => usages.includes(`${side} auth`));
    await operator.run(`
      ${CREATE} -subj /CN=${commonName} -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt \\
        -addext basicConstraints=CA:FALSE -addext subjectAltName=${names.join()} \\
        -addext extendedKeyUsage=${sides.map((side) => `${side}Auth`).join()}
      kubectl -n $NS create secret generic ${secretName} --from-file={tls.key,tls.crt,ca.crt}`);
  }
}
