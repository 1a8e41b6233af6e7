import type {
  ADMIN_SERVICE,
  CLUSTER_SERVICE,
  KV_SERVICE,
  PEER_SERVICE,
} from '../messages/services.js';

/** What a caller needs to begin a gRPC method. */
export type Right =
  /** Any connection that the node has accepted. */
  | 'any'
  /** As `any`, and the {@link Guard} then checks each key and range that the call names. */
  | 'keys'
  /** The rights of `admin`. */
  | 'admin'
  /** As `admin`, and each call goes to the audit log. */
  | 'audited'
  /** The role `node`. */
  | 'node';

/** A right for each method of the service. So a method without one does not compile. */
export type Rights<Service> = Readonly<Record<keyof Service, Right>>;

export const KV_RIGHTS: Rights<typeof KV_SERVICE> = {
  get: 'keys',
  put: 'keys',
  delete: 'keys',
  batch: 'keys',
  outcome: 'keys',
  commit: 'keys',
  scan: 'keys',
  changes: 'keys',
  hold: 'keys',
  channel: 'keys',
};

export const PEER_RIGHTS: Rights<typeof PEER_SERVICE> = { channel: 'node' };

export const CLUSTER_RIGHTS: Rights<typeof CLUSTER_SERVICE> = {
  describe: 'any',
  status: 'any',
  explain: 'keys',
  verify: 'audited',
  checkDisk: 'audited',
  repair: 'audited',
  finalize: 'audited',
  changeMembers: 'audited',
  followChange: 'admin',
  announceStop: 'admin',
  trace: 'admin',
  slow: 'admin',
  events: 'admin',
  // The member that answers checks the right of the forwarded method.
  forward: 'any',
};

export const ADMIN_RIGHTS: Rights<typeof ADMIN_SERVICE> = {
  getFaults: 'admin',
  // The handler writes the audit event, with the faults in it.
  setFaults: 'admin',
};
