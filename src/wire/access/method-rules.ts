// The permission that each gRPC method requires. `Gate` checks it before it runs the method's
// handler.

import type {
  ADMIN_SERVICE,
  CLUSTER_SERVICE,
  KV_SERVICE,
  PEER_SERVICE,
} from '../messages/services.js';

/** The permission that a caller needs to start a gRPC method. */
export type MethodPermission =
  /** Any connection that the node has accepted. */
  | 'any'
  /** Like `any`, but the {@link AccessGuard} then checks each key and range in the call. */
  | 'keys'
  /** A role with admin permissions. */
  | 'admin'
  /** Like `admin`, and each call is also written to the audit log. */
  | 'audited'
  /** Like `audited`, but without an access record yet, the role in the certificate decides. */
  | 'init'
  /** The `node` role, which only the cluster's own nodes have. */
  | 'node';

/** Maps every method of a service to its permission. Omitting a method is a compile error. */
export type ServicePermissions<Service> = Readonly<Record<keyof Service, MethodPermission>>;

export const KV_PERMISSIONS: ServicePermissions<typeof KV_SERVICE> = {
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

export const PEER_PERMISSIONS: ServicePermissions<typeof PEER_SERVICE> = { channel: 'node' };

export const CLUSTER_PERMISSIONS: ServicePermissions<typeof CLUSTER_SERVICE> = {
  describe: 'any',
  status: 'any',
  explain: 'keys',
  verify: 'audited',
  checkDisk: 'audited',
  repair: 'audited',
  init: 'init',
  finalize: 'audited',
  changeMembers: 'audited',
  followChange: 'admin',
  announceStop: 'admin',
  trace: 'admin',
  samplePartition: 'admin',
  slow: 'admin',
  events: 'admin',
  // The member that executes the forwarded method checks that method's permission.
  forward: 'any',
};

export const ADMIN_PERMISSIONS: ServicePermissions<typeof ADMIN_SERVICE> = {
  getFaults: 'admin',
  // Not `audited`, because the handler writes its own audit event, which lists the faults.
  setFaults: 'admin',
};
