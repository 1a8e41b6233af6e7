import { randomUUID } from 'node:crypto';
import { formatPem } from '../../cli/commands/cert/ca-folder.js';
import {
  issueCertificate,
  issueAuthority,
  generatePrivateKey,
  signCertificate,
  parseSubjectName,
  type CertificateRequest,
  type CertifiedKey,
} from '../../cli/commands/cert/issue.js';
import * as x509 from '@peculiar/x509';
import type { Validity } from '../../src/wire/tls/certificate.js';

export const DAY_MS = 86_400_000;

/** A validity period, given in days from now. */
export function days(from: number, until: number): Validity {
  return { notBeforeMs: Date.now() + from * DAY_MS, notAfterMs: Date.now() + until * DAY_MS };
}

export interface IdentityOptions extends Partial<CertificateRequest> {
  readonly alsoTrusts?: TestCa;
}

/** A CA of the cluster `test`. It can also issue certificates that `kvctl cert` would refuse to. */
export class TestCa {
  private constructor(
    readonly own: CertifiedKey,
    private readonly issuers: readonly TestCa[] = [],
  ) {}

  static async create(): Promise<TestCa> {
    return new TestCa(await issueAuthority('test', days(-100, 1_000)));
  }

  /** A CA that may have others below it. With `renewed`, it has the key and name of that one. */
  static async ofCompany(issuer?: TestCa, validity = days(-100, 1_000), renewed?: TestCa) {
    const partyOf = (ca?: TestCa) => ca && { name: parseSubjectName(ca.own), key: ca.own.key };
    const self = partyOf(renewed) ?? {
      name: new x509.Name(`CN=${randomUUID()}`),
      key: generatePrivateKey(),
    };
    const own = await signCertificate(self, partyOf(issuer) ?? self, validity, [
      new x509.BasicConstraintsExtension(true, undefined, true),
    ]);
    return new TestCa(own, issuer && [issuer, ...issuer.issuers]);
  }

  /** The text of an identity file. By default it is valid since yesterday. */
  async identity(role: string, name: string, options: IdentityOptions = {}): Promise<string> {
    const certified = await issueCertificate(this.own, {
      name,
      uris: [`quorate://test/${role}/${name}`],
      hosts: role === 'node' ? ['127.0.0.1'] : [],
      ...days(-1, 100),
      ...options,
    });
    return formatPem(
      certified,
      [options.alsoTrusts, this, ...this.issuers].flatMap((ca) => ca?.own.certificate ?? []),
    );
  }
}
