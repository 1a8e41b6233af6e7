// The receipt that a coordinator can return with a result or an error. It tells the client how each
// replica responded to the request.

import type { Version } from '../records/version.js';

/** The result of a request on one replica. */
export interface ReplicaOutcome {
  readonly node: string;
  /**
   * - `ok`: the replica answered the read, or has the write (or a newer one) on disk.
   * - `repaired`: it was out of date and has been repaired.
   * - `refused`: it did not store the record and never will.
   * - `failed`: the request failed, but the replica may have stored the record.
   * - `unreachable`: nothing was sent to it.
   * - `pending`: it had not responded by the time the request completed.
   * - `not-asked`: the consistency level did not require it.
   */
  readonly result:
    'ok' | 'repaired' | 'refused' | 'failed' | 'unreachable' | 'pending' | 'not-asked';
  /** The replica's version after the request. Absent if it is unknown or the replica has none. */
  readonly version?: Version;
  /** The reason, if the result is not `ok`. */
  readonly reason?: string;
}

/** Reports which replicas took part in a request. */
export interface Receipt {
  readonly coordinator: string;
  /** The number of replicas required by the consistency level. */
  readonly needed: number;
  /** The number of responses that counted toward the consistency level. */
  readonly answered: number;
  readonly replicas: readonly ReplicaOutcome[];
  /** The newer version that superseded this write, if any. */
  readonly shadowedBy?: Version;
}
