// Types that identify the client or peer behind an incoming call, for access control.

/** The identity stated in a verified TLS certificate of this cluster. */
export interface Principal {
  readonly role: string;
  readonly name: string;
  /** The serial number of the certificate, in hexadecimal. */
  readonly serial: string;
  /** The start of the certificate's validity period, in Unix milliseconds. */
  readonly notBeforeMs: number;
  /** When the certificate was issued, if a renewal has kept the start of its predecessor. */
  readonly renewedAtMs?: number;
}

/** The remote end of a connection. */
export interface Caller {
  /** The remote `ADDRESS:PORT`. */
  readonly from: string;
  /** Undefined on a connection without TLS. */
  readonly principal: Principal | undefined;
}

/**
 * Looks up the caller by a call's remote address. Returns undefined if no such connection was
 * accepted or it has been closed, in which case the call is rejected.
 */
export type CallerLookup = (from: string) => Caller | undefined;
