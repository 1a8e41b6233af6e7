import type { MethodDefinition } from '@grpc/grpc-js';

/**
 * The services of `proto/quorate.proto` for grpc-js. gRPC passes messages on as bytes, and our own
 * code decodes them. So a malformed message gets INVALID_ARGUMENT with its name, not just INTERNAL.
 */
export type RawMethod = MethodDefinition<Buffer, Buffer>;

export function method(path: string, stream: 'no' | 'answers' | 'both' = 'no'): RawMethod {
  return {
    path,
    requestStream: stream === 'both',
    responseStream: stream !== 'no',
    requestSerialize: asIs,
    requestDeserialize: asIs,
    responseSerialize: asIs,
    responseDeserialize: asIs,
  };
}

/** The serializer for messages that are encoded already. */
export function asIs(bytes: Buffer): Buffer {
  return bytes;
}

export const KV_SERVICE = {
  get: method('/quorate.v1.Kv/Get'),
  put: method('/quorate.v1.Kv/Put'),
  delete: method('/quorate.v1.Kv/Delete'),
  batch: method('/quorate.v1.Kv/Batch'),
  outcome: method('/quorate.v1.Kv/Outcome'),
  commit: method('/quorate.v1.Kv/Commit'),
  scan: method('/quorate.v1.Kv/Scan'),
  hold: method('/quorate.v1.Kv/Hold'),
  changes: method('/quorate.v1.Kv/Changes'),
  channel: method('/quorate.v1.Kv/Channel', 'both'),
};

export const PEER_SERVICE = {
  channel: method('/quorate.v1.Peer/Channel', 'both'),
};

export const CLUSTER_SERVICE = {
  describe: method('/quorate.v1.Cluster/Describe'),
  status: method('/quorate.v1.Cluster/Status'),
  explain: method('/quorate.v1.Cluster/Explain'),
  verify: method('/quorate.v1.Cluster/Verify', 'answers'),
  checkDisk: method('/quorate.v1.Cluster/CheckDisk', 'answers'),
  repair: method('/quorate.v1.Cluster/Repair', 'answers'),
  finalize: method('/quorate.v1.Cluster/Finalize'),
  changeMembers: method('/quorate.v1.Cluster/ChangeMembers'),
  followChange: method('/quorate.v1.Cluster/FollowChange', 'answers'),
  trace: method('/quorate.v1.Cluster/Trace'),
  slow: method('/quorate.v1.Cluster/Slow'),
  events: method('/quorate.v1.Cluster/Events'),
  forward: method('/quorate.v1.Cluster/Forward', 'answers'),
};

export const ADMIN_SERVICE = {
  setFaults: method('/quorate.v1.Admin/SetFaults'),
  getFaults: method('/quorate.v1.Admin/GetFaults'),
};

/**
 * The health service for writes. A node with a wrong clock or a disk that takes no writes still
 * serves reads, but no writes.
 */
export const WRITES_HEALTH = 'quorate.v1.Kv.writes';

/** The services of the health check: the whole node, each service, and writes alone. */
export const HEALTH_SERVICES = [
  '',
  'quorate.v1.Kv',
  WRITES_HEALTH,
  'quorate.v1.Peer',
  'quorate.v1.Cluster',
] as const;

/**
 * Not serving while a certificate in use ends soon, or the node cannot take its identity file. It
 * stands apart from the others, because a warning must not cause an outage.
 */
export const IDENTITY_HEALTH = 'quorate.v1.identity';

export type HealthService = (typeof HEALTH_SERVICES)[number] | typeof IDENTITY_HEALTH;

/**
 * The bytes as a Buffer, without copying. In Node.js protobufjs returns Buffers, although its types
 * say Uint8Array.
 */
export function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes)
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
