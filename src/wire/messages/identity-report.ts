/** A certificate that a node sees in use. That of the CA has the role and the name `ca`. */
export interface CertificateReport {
  readonly role: string;
  readonly name: string;
  readonly endsAtMs: number;
  /** Whether the last fifth of its life has begun. */
  readonly soon: boolean;
}

/** How the connections of a node are protected. See `IdentityStatus` in the proto file. */
export interface IdentityReport {
  readonly tls: boolean;
  readonly insecure: boolean;
  readonly stale: string;
  readonly certificates: readonly CertificateReport[];
  readonly plainClients: readonly { readonly address: string; readonly connections: number }[];
}
