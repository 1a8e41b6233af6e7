// The gRPC service definitions for `proto/quorate.proto`, shared by the server and the clients.

import type { MethodDefinition } from '@grpc/grpc-js';
import { v1 } from './messages.js';

/**
 * A method whose messages grpc-js passes through as bytes. Quorate decodes them itself, so that a
 * malformed message fails with INVALID_ARGUMENT and the message's name, rather than with INTERNAL.
 */
export type RawMethod = MethodDefinition<Buffer, Buffer>;

/** A generated message class. */
interface MessageType {
  readonly name: string;
  encode(fields: never): { finish(): Uint8Array };
  decode(bytes: Uint8Array): unknown;
}

/** A unary or server-streaming method, with the protobuf classes of its request and response. */
export interface Rpc extends RawMethod {
  readonly request: MessageType;
  readonly response: MessageType;
}

export type Fields<Type extends Pick<MessageType, 'encode'>> = Parameters<Type['encode']>[0];
export type Decoded<Type extends Pick<MessageType, 'decode'>> = ReturnType<Type['decode']>;

function defineUnary<Request, Response>(name: string, request: Request, response: Response) {
  return { ...defineRawMethod(`/quorate.v1.${name}`), request, response };
}

function defineServerStream<Request, Response>(name: string, request: Request, response: Response) {
  return { ...defineUnary(name, request, response), responseStream: true as const };
}

export function defineRawMethod(path: string, streams: 'no' | 'both' = 'no'): RawMethod {
  return {
    path,
    requestStream: streams === 'both',
    responseStream: streams === 'both',
    requestSerialize: passThrough,
    requestDeserialize: passThrough,
    responseSerialize: passThrough,
    responseDeserialize: passThrough,
  };
}

/** The identity serializer, for messages that are already encoded. */
export function passThrough(bytes: Buffer): Buffer {
  return bytes;
}

export const KV_SERVICE = {
  get: defineUnary('Kv/Get', v1.GetRequest, v1.GetResponse),
  put: defineUnary('Kv/Put', v1.PutRequest, v1.PutResponse),
  delete: defineUnary('Kv/Delete', v1.DeleteRequest, v1.PutResponse),
  batch: defineUnary('Kv/Batch', v1.BatchRequest, v1.BatchResponse),
  outcome: defineUnary('Kv/Outcome', v1.OutcomeRequest, v1.OutcomeResponse),
  commit: defineUnary('Kv/Commit', v1.CommitRequest, v1.CommitResponse),
  scan: defineUnary('Kv/Scan', v1.ScanRequest, v1.ScanResponse),
  hold: defineUnary('Kv/Hold', v1.HoldRequest, v1.HoldResponse),
  changes: defineUnary('Kv/Changes', v1.ChangesRequest, v1.ChangesResponse),
  channel: defineRawMethod('/quorate.v1.Kv/Channel', 'both'),
};

export const PEER_SERVICE = {
  channel: defineRawMethod('/quorate.v1.Peer/Channel', 'both'),
};

export const CLUSTER_SERVICE = {
  describe: defineUnary('Cluster/Describe', v1.DescribeRequest, v1.Welcome),
  status: defineUnary('Cluster/Status', v1.StatusRequest, v1.NodeStatus),
  explain: defineUnary('Cluster/Explain', v1.ExplainRequest, v1.ExplainResponse),
  verify: defineServerStream('Cluster/Verify', v1.VerifyRequest, v1.VerifyEvent),
  checkDisk: defineServerStream('Cluster/CheckDisk', v1.CheckDiskRequest, v1.DiskCheck),
  repair: defineServerStream('Cluster/Repair', v1.RepairRequest, v1.RepairEvent),
  init: defineUnary('Cluster/Init', v1.InitRequest, v1.InitResponse),
  finalize: defineUnary('Cluster/Finalize', v1.FinalizeRequest, v1.FinalizeResponse),
  changeMembers: defineUnary(
    'Cluster/ChangeMembers',
    v1.ChangeMembersRequest,
    v1.ChangeMembersResponse,
  ),
  followChange: defineServerStream(
    'Cluster/FollowChange',
    v1.FollowChangeRequest,
    v1.ChangeProgress,
  ),
  announceStop: defineUnary(
    'Cluster/AnnounceStop',
    v1.AnnounceStopRequest,
    v1.AnnounceStopResponse,
  ),
  trace: defineUnary('Cluster/Trace', v1.TraceRequest, v1.TraceResponse),
  samplePartition: defineUnary(
    'Cluster/SamplePartition',
    v1.SamplePartitionRequest,
    v1.SamplePartitionResponse,
  ),
  slow: defineUnary('Cluster/Slow', v1.SlowRequest, v1.SlowResponse),
  events: defineUnary('Cluster/Events', v1.EventsRequest, v1.EventsResponse),
  forward: defineServerStream('Cluster/Forward', v1.ForwardRequest, v1.ForwardedAnswer),
};

export const ADMIN_SERVICE = {
  setFaults: defineUnary('Admin/SetFaults', v1.Faults, v1.Faults),
  getFaults: defineUnary('Admin/GetFaults', v1.GetFaultsRequest, v1.Faults),
};

/**
 * The health check service name for writes. A node with a wrong clock or an unwritable disk still
 * serves reads, but not writes.
 */
export const WRITES_HEALTH = 'quorate.v1.Kv.writes';

/**
 * The service names that the health check accepts: the whole node (empty), each gRPC service, and
 * writes.
 */
export const HEALTH_SERVICES = [
  '',
  'quorate.v1.Kv',
  WRITES_HEALTH,
  'quorate.v1.Peer',
  'quorate.v1.Cluster',
] as const;

/**
 * The health check service name that is not serving while a certificate in use expires soon, or the
 * node cannot load its identity file. It is separate from the others, because a warning must not
 * cause an outage.
 */
export const IDENTITY_HEALTH = 'quorate.v1.identity';

export type HealthService = (typeof HEALTH_SERVICES)[number] | typeof IDENTITY_HEALTH;
