// Encodes and validates the background RPCs between nodes. `CODECS` has one entry for each kind.
//
// 1. The caller's `encodeRpc` turns a request into an `Ask` message, using the entry's `toWire`.
// 2. The receiver's `decodeRpc` validates the request, using `fromWire`.
// 3. The receiver's `encodeRpcResponse` builds an `AskReply` message, using `responseToWire`.
// 4. The caller's `decodeRpcResponse` validates the response, using `responseFromWire`.
//
// Each `require*` function returns the valid value, or throws INVALID_ARGUMENT. Some names in the
// proto file differ from those in the code. `field` is an RPC's name there, and the codecs
// translate the fields: `fence` is a horizon, `mark` a change count, and `momentMs` a snapshot's
// time.

import { toHex } from '../../core/bytes.js';
import { CLUSTER_IDENTITY_BYTES, IDENTITY_BALLOT_BYTES } from '../../core/cluster/votes.js';
import { INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import { countPartitions } from '../../core/cluster/partition-set.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import {
  digestBytes,
  GROUPS,
  SEGMENTS,
  SEGMENTS_PER_GROUP,
  TREE_DIGEST_BYTES,
} from '../../core/hash-tree.js';
import { checkKey, DEFAULT_LIMITS } from '../../core/limits.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import { EPOCH_BYTES, MAX_POSITION } from '../../core/watch/resume-token.js';
import {
  RPC_RULES,
  DONE,
  type RpcBody,
  type RpcKind,
  type RpcResponse,
  type RpcRequest,
  type KeysResponse,
  type PartitionRpc,
  type ReplicaState,
  type IntroductionInfo,
  type NodeStartRecord,
} from '../../io/messages/peer-rpcs.js';
import {
  hexFromWire,
  progressFromWire,
  requireBelow,
  requireBytes,
  requireCount,
  requireHorizon,
  requireName,
  requirePartition,
  requirePartitions,
  requireBytesCopy,
  gossipUpdatesFromWire,
  gossipUpdatesToWire,
  START_BYTES,
  featuresFromWire,
} from './rpc-fields.js';
import { clusterIdentityFromWire, requireOneToMax, requireAtMost } from './codec.js';
import { MEMBER_CODECS } from './member-messages.js';
import { hexToWire, v1 } from './messages.js';
import { decodeBody } from './range-codec.js';

/** The maximum number of keys in one `store-hints` request. */
const MAX_HINT_KEYS = 16_384;

/** Replica states, indexed by their number on the wire. */
const REPLICA_STATES: readonly ReplicaState[] = ['serving', 'waiting', 'refilling'];

export type DecodedRpc = { readonly [K in RpcKind]: { kind: K; request: RpcRequest<K> } }[RpcKind];

/**
 * Converts one kind of RPC. Each `message` parameter has the protobuf type of `field`. Decoders
 * throw INVALID_ARGUMENT, naming the field that is out of range or does not match the request.
 */
interface Codec<K extends RpcKind> {
  /** This kind's field in the oneof of the messages `Ask` and `AskReply`. */
  readonly field: NonNullable<v1.Ask['ask']>;
  /**
   * May be omitted if the request has the same fields as its message. The same applies to the
   * response encoder.
   */
  readonly toWire?: (request: RpcRequest<K>) => object;
  readonly fromWire: (message: never, from: string) => RpcBody<K>;
  readonly responseToWire?: (response: RpcResponse<K>) => object;
  readonly responseFromWire: (message: never, request: RpcRequest<K>) => RpcResponse<K>;
}

/** The decoder for RPCs whose response carries no data. */
const EMPTY_RESPONSE = { responseFromWire: () => DONE };

const CODECS: { readonly [K in RpcKind]: Codec<K> } = {
  ...MEMBER_CODECS,
  // The handshake between two nodes. `start` is a random id of the sender's process, and `starts`
  // lists the recent starts on its data folder.
  introduce: {
    field: 'introduce',
    toWire: (request): v1.Introduce.$Properties => ({
      ...introducedToWire(request),
      start: hexToWire(request.start),
      address: request.address ?? null,
      starts: [...(request.starts ?? [])],
    }),
    fromWire: (request: v1.Introduce, from) => ({
      nodeId: from,
      ...introducedFromWire(request),
      ...(request.start.length > 0 && { start: hexFromWire(request.start, START_BYTES, 'start') }),
      ...(request.address !== '' && { address: requireName(request.address, 'address') }),
      ...(request.starts.length > 0 && { starts: request.starts.map(startFromWire) }),
    }),
    responseToWire: (response): v1.Introduced.$Properties => ({
      ...introducedToWire(response),
      state: REPLICA_STATES.indexOf(response.state),
      listVersion: response.listVersion ?? null,
    }),
    responseFromWire: (response: v1.Introduced) => ({
      kind: 'reply',
      ...introducedFromWire(response),
      ...(response.listVersion > 0 && { listVersion: response.listVersion }),
      // An unknown state from a later release is treated as the least trusted one.
      state: REPLICA_STATES[response.state] ?? 'refilling',
    }),
  },
  // Asks the receiver to remember a node's incarnation.
  'record-incarnation': {
    field: 'recordLife',
    fromWire: ({ nodeId, incarnation }: v1.RecordLife) => ({
      nodeId: requireName(nodeId, 'node_id'),
      incarnation: requireBytesCopy(incarnation, INCARNATION_BYTES, 'incarnation'),
    }),
    ...EMPTY_RESPONSE,
  },
  // This RPC reads the current horizons, and the next four change them.
  horizons: {
    field: 'fences',
    fromWire: ({ partitions }: v1.FencesRequest) => ({ partitions: requirePartitions(partitions) }),
    responseToWire: ({ horizons }): v1.FencesReply.$Properties => ({ fences: horizons }),
    responseFromWire: ({ fences }: v1.FencesReply, { partitions }) => ({
      kind: 'reply',
      // Each partition has three horizons: promised, sealed and committed.
      horizons: requireBytes(fences, 3 * HORIZON_BYTES * countPartitions(partitions), 'fences'),
    }),
  },
  'promise-horizon': {
    field: 'promiseFence',
    toWire: horizonToWire,
    fromWire: horizonFromWire,
    responseToWire: (response): v1.PromisedFence.$Properties => ({
      ...response,
      mark: response.changeCount,
    }),
    responseFromWire: ({ promised, sealed, committed, mark }: v1.PromisedFence) => ({
      kind: 'reply',
      promised: requireBytesCopy(promised, HORIZON_BYTES, 'promised'),
      sealed: requireHorizon(sealed, 'sealed'),
      committed: requireHorizon(committed, 'committed'),
      changeCount: requireCount(mark, 'mark'),
    }),
  },
  'seal-horizon': {
    field: 'sealFence',
    toWire: (request): v1.SealFence.$Properties => ({
      ...horizonToWire(request),
      mark: request.changeCount,
    }),
    fromWire: (request: v1.SealFence) => ({
      ...horizonFromWire(request),
      changeCount: requireCount(request.mark, 'mark'),
    }),
    ...EMPTY_RESPONSE,
  },
  'commit-horizon': {
    field: 'commitFence',
    toWire: horizonToWire,
    fromWire: settleHorizonFromWire,
    ...EMPTY_RESPONSE,
  },
  'release-horizon': {
    field: 'releaseFence',
    toWire: horizonToWire,
    fromWire: settleHorizonFromWire,
    ...EMPTY_RESPONSE,
  },
  // Anti-entropy compares hash trees from the top down, with `digests` (partitions), `segments`
  // (groups, and then their leaves) and `keys`. `onlyPulls` (on the wire, `takes`) means that the
  // caller sends no records, and `watched` that it serves watches.
  digests: {
    field: 'digests',
    toWire: (request): v1.DigestsRequest.$Properties => ({
      ...request,
      takes: request.onlyPulls ?? null,
    }),
    fromWire: ({ partitions, combined, takes, watched }: v1.DigestsRequest, from) => ({
      from,
      partitions: requirePartitions(partitions),
      combined: requireBytes(combined, TREE_DIGEST_BYTES, 'combined'),
      onlyPulls: takes,
      ...(watched && { watched }),
    }),
    responseToWire: ({ changes, ...response }): v1.DigestsReply.$Properties => ({
      ...response,
      ...(changes && { epoch: Buffer.from(changes.epoch, 'hex'), position: changes.position }),
    }),
    responseFromWire: (response: v1.DigestsReply, { partitions }) => {
      const { ready, equal, busy, digests, epoch, position } = response;
      // `epoch` and `position` locate a point in the receiver's change buffer.
      const hasChangePosition = epoch.length === EPOCH_BYTES && position <= MAX_POSITION;
      // Digests are sent only if the receiver's trees are ready, some partition differs, and the
      // receiver is not busy with another comparison.
      const hasDigests = ready && !equal && !busy;
      const bytes = hasDigests ? TREE_DIGEST_BYTES * countPartitions(partitions) : 0;
      return {
        kind: 'reply',
        ready,
        equal,
        busy,
        digests: requireBytes(digests, bytes, 'digests'),
        ...(hasChangePosition && { changes: { epoch: toHex(epoch), position } }),
      };
    },
  },
  segments: {
    field: 'segments',
    fromWire: ({ partition, groups, wide }: v1.SegmentsRequest, from) => ({
      from,
      partition: requirePartition(partition),
      groups: requireGroups(groups),
      wide,
    }),
    responseFromWire: ({ digests, promised, committed }: v1.SegmentsReply, { groups, wide }) => {
      // A request without groups returns a digest per group, and otherwise one per segment (hash
      // tree leaf). `wide` selects full digests instead of shortened ones.
      const count = groups.length === 0 ? GROUPS : groups.length * SEGMENTS_PER_GROUP;
      const bytes = count * digestBytes(wide);
      return {
        kind: 'reply',
        digests: requireBytes(digests, bytes, 'digests'),
        promised: requireHorizon(promised, 'promised'),
        committed: requireHorizon(committed, 'committed'),
      };
    },
  },
  keys: {
    field: 'keys',
    fromWire: ({ partition, segments }: v1.KeysRequest, from) => ({
      from,
      partition: requirePartition(partition),
      segments: requireSegments(segments),
    }),
    responseToWire: (response): v1.KeysReply.$Properties => ({
      ...response,
      headers: Buffer.concat(response.headers),
    }),
    responseFromWire: keysFromWire,
  },
  // Asks a replica to remember that `target` has missed writes to these keys (hinted handoff).
  'store-hints': {
    field: 'owe',
    fromWire: ({ target, keys }: v1.OweRequest) => ({
      target: requireName(target, 'target'),
      keys: requireKeys(keys),
    }),
    ...EMPTY_RESPONSE,
  },
  // Starts a backup's snapshot if `isNew` is set, and otherwise renews it.
  'hold-snapshot': {
    field: 'hold',
    toWire: snapshotToWire,
    fromWire: ({ momentMs, isNew }: v1.HoldAsk) => ({ snapshotMs: momentMs, isNew }),
    ...EMPTY_RESPONSE,
  },
  // `isBackedUp` means that a backup was completed from the snapshot, and `lacksRoles` that this
  // backup omits roles and revocations.
  'release-snapshot': {
    field: 'letGo',
    toWire: snapshotToWire,
    fromWire: ({ momentMs, isBackedUp, lacksRoles }: v1.HoldAsk) => ({
      snapshotMs: momentMs,
      isBackedUp,
      lacksRoles,
    }),
    ...EMPTY_RESPONSE,
  },
  // Lists the hashes of the keys whose transactions the receiver is committing.
  'running-commits': {
    field: 'runningCommits',
    fromWire: () => ({}),
    responseFromWire: ({ keyHashes }: v1.RunningCommitsReply) => ({ kind: 'reply', keyHashes }),
  },
  // Asks the receiver whether it can reach `target`.
  probe: {
    field: 'probe',
    fromWire: ({ target }: v1.ProbeRequest) => ({ target: requireName(target, 'target') }),
    responseFromWire: ({ reached }: v1.ProbeReply) => ({ kind: 'reply', reached }),
  },
  // Fetches the receiver's gossip state of the members.
  members: {
    field: 'members',
    fromWire: (_: v1.MembersRequest, from) => ({ from }),
    responseToWire: ({ members }): v1.MembersReply.$Properties => ({
      members: gossipUpdatesToWire(members),
    }),
    responseFromWire: ({ members }: v1.MembersReply) => ({
      kind: 'reply',
      members: gossipUpdatesFromWire(members, 'members'),
    }),
  },
  // A Paxos vote on the cluster's random id.
  'vote-identity': {
    field: 'voteIdentity',
    toWire: ({ ballot, identity }): v1.IdentityBallot.$Properties => ({
      ballot: hexToWire(ballot),
      identity: hexToWire(identity),
    }),
    fromWire: ({ ballot, identity }: v1.IdentityBallot) => ({
      ballot: hexFromWire(ballot, IDENTITY_BALLOT_BYTES, 'ballot'),
      identity: hexFromWire(identity, CLUSTER_IDENTITY_BYTES, 'identity'),
    }),
    responseToWire: ({ promised, accepted, identity, decided }): v1.IdentityVotes.$Properties => ({
      promised: hexToWire(promised),
      accepted: hexToWire(accepted),
      identity: hexToWire(identity),
      decided: hexToWire(decided),
    }),
    responseFromWire: ({ promised, accepted, identity, decided }: v1.IdentityVotes) => ({
      kind: 'reply',
      promised: hexFromWire(promised, IDENTITY_BALLOT_BYTES, 'promised'),
      accepted: hexFromWire(accepted, IDENTITY_BALLOT_BYTES, 'accepted'),
      identity: hexFromWire(identity, CLUSTER_IDENTITY_BYTES, 'identity'),
      decided: hexFromWire(decided, CLUSTER_IDENTITY_BYTES, 'decided'),
    }),
  },
  // Completes an upgrade. `needs` lists the features that every node must support, and `final`
  // lists those that may now be used.
  finalize: {
    field: 'finalize',
    fromWire(step: v1.Features) {
      const { needs, final } = featuresFromWire(step);
      return { needs, final };
    },
    responseFromWire: ({ features, isNew }: v1.FinalizeReply) => ({
      kind: 'reply',
      features: featuresFromWire(features ?? {}),
      isNew,
    }),
  },
  // Lists the Paxos ballots that a replica has promised, for the keys that sort after `after`.
  promises: {
    field: 'promises',
    fromWire: ({ partitions, after }: v1.PromisesRequest) => ({
      partitions: requirePartitions(partitions),
      after,
    }),
    responseToWire: (response): v1.PromisesReply.$Properties => ({
      ...response,
      ballots: Buffer.concat(response.ballots),
    }),
    responseFromWire: ({ keys, ballots, more }: v1.PromisesReply) => {
      const ballotPerKey = requireRows(ballots, keys.length, VERSION_BYTES, 'ballots');
      return { kind: 'reply', keys, ballots: ballotPerKey, more };
    },
  },
};

const KIND_BY_FIELD = new Map<string | undefined, RpcKind>(
  Object.entries(CODECS).map(([kind, { field }]) => [field, kind as RpcKind]),
);

/** Encodes a request. It omits the sender, which the receiver knows from the handshake. */
export function encodeRpc<K extends RpcKind>(kind: K, request: RpcRequest<K>): Uint8Array {
  const { field, toWire } = CODECS[kind];
  const { placementVersion = 1 } = request as Partial<PartitionRpc>;
  // The placement version is the version of the member list by which the request was routed.
  // An absent field means version 1.
  const placementField = placementVersion !== 1 && { placementVersion };
  return v1.Ask.encode({ [field]: toWire?.(request) ?? request, ...placementField }).finish();
}

/**
 * Decodes a request from the node `from`. Horizons and incarnations are copied, and all other bytes
 * are views into `body`. Throws NOT_SUPPORTED for an unknown kind from a later release.
 */
export function decodeRpc(body: Uint8Array, from: string): DecodedRpc {
  const ask = decodeBody(() => v1.Ask.decode(body), 'Ask');
  const kind = KIND_BY_FIELD.get(ask.ask);
  if (kind === undefined) {
    throw new KvError('NOT_SUPPORTED', 'ask: this release does not know this request');
  }
  const { field, fromWire } = CODECS[kind];
  // Only RPCs about partitions have a placement version. An omitted one decodes as 0, and means 1.
  const placementField = RPC_RULES[kind].placement && {
    placementVersion: ask.placementVersion || 1,
  };
  return {
    kind,
    request: { ...fromWire(ask[field] as never, from), ...placementField },
  } as DecodedRpc;
}

export function encodeRpcResponse<K extends RpcKind>(
  kind: K,
  response: RpcResponse<K>,
): Uint8Array {
  const { field, responseToWire } = CODECS[kind];
  return v1.AskReply.encode({ [field]: responseToWire?.(response) ?? response }).finish();
}

/** Decodes the response to a request. It copies the same fields as {@link decodeRpc}. */
export function decodeRpcResponse<K extends RpcKind>(
  kind: K,
  request: RpcRequest<K>,
  body: Uint8Array,
): RpcResponse<K> {
  const { field, responseFromWire } = CODECS[kind];
  const message = decodeBody(() => v1.AskReply.decode(body), 'AskReply')[field];
  if (!message) throw invalidArgument('reply', `it does not answer "${kind}"`);
  return responseFromWire(message as never, request);
}

/**
 * Encodes the fields that the `introduce` request and its response share. `self` is the sender's
 * incarnation and commit counter. `remembers` is the same pair for the receiver, as the sender
 * last knew it.
 */
function introducedToWire(node: IntroductionInfo) {
  return {
    self: { incarnation: node.incarnation, commitCounter: node.commitCounter },
    remembers: node.remembers ?? null,
    clusterIdentity: hexToWire(node.clusterIdentity),
    features: node.features ?? null,
  };
}

/**
 * Decodes the record of one node start. `found` is the number of the last commit that was on disk,
 * and `commitCounter` is the number of the commit that the start wrote.
 */
function startFromWire({ found, commitCounter }: v1.FolderStart.$Properties): NodeStartRecord {
  return {
    found: requireCount(found ?? 0, 'starts.found'),
    commitCounter: requireCount(commitCounter ?? 0, 'starts.commit_counter'),
  };
}

function introducedFromWire(node: v1.Introduce | v1.Introduced): IntroductionInfo {
  return {
    ...progressFromWire(node.self, 'self'),
    ...clusterIdentityFromWire(node.clusterIdentity),
    ...(node.features && { features: featuresFromWire(node.features) }),
    ...(node.remembers && { remembers: progressFromWire(node.remembers, 'remembers') }),
  };
}

function keysFromWire(response: v1.KeysReply, { segments }: RpcRequest<'keys'>): KeysResponse {
  const { keys, corrupt, listed } = response;
  const headers = requireRows(response.headers, keys.length, HEADER_BYTES, 'headers');
  // `listed` is the number of requested segments that the response covers.
  requireOneToMax(listed, segments.length, 'listed');
  const committed = requireHorizon(response.committed, 'committed');
  return { kind: 'reply', keys, headers, corrupt, listed, committed };
}

/** Splits the bytes into `count` views of `rowBytes` each. Throws if the length does not match. */
function requireRows(
  bytes: Uint8Array,
  count: number,
  rowBytes: number,
  field: string,
): Uint8Array[] {
  requireBytes(bytes, count * rowBytes, field);
  return Array.from({ length: count }, (_, i) => bytes.subarray(i * rowBytes, (i + 1) * rowBytes));
}

function snapshotToWire(request: { readonly snapshotMs: number }): v1.HoldAsk.$Properties {
  return { ...request, momentMs: request.snapshotMs };
}

/** Copies `horizon` to `fence`, which is its name in the proto file. */
function horizonToWire<T extends RpcBody<'promise-horizon'>>(
  request: T,
): T & { fence: Uint8Array } {
  return { ...request, fence: request.horizon };
}

function horizonFromWire({ partition, fence }: Pick<v1.FenceRequest, 'partition' | 'fence'>) {
  return {
    partition: requirePartition(partition),
    horizon: requireBytesCopy(fence, HORIZON_BYTES, 'fence'),
  };
}

/** Decodes a request that commits a sealed horizon, or undoes its seal. */
function settleHorizonFromWire(request: v1.SettleFence): RpcBody<'commit-horizon'> {
  const horizon = horizonFromWire(request);
  return { ...horizon, promised: requireBytesCopy(request.promised, HORIZON_BYTES, 'promised') };
}

/** Requires valid indexes of segment groups in the hash tree, in strictly ascending order. */
function requireGroups(groups: Uint8Array): Uint8Array {
  for (let i = 0; i < groups.length; i++) {
    const group = requireBelow(groups[i] as number, GROUPS, `groups[${i}]`);
    if (i > 0 && group <= (groups[i - 1] as number)) {
      throw invalidArgument(`groups[${i}]`, `${group} does not follow ${groups[i - 1]}`);
    }
  }
  return groups;
}

function requireSegments(segments: readonly number[]): readonly number[] {
  requireOneToMax(segments.length, SEGMENTS, 'segments');
  segments.forEach((segment, i) => requireBelow(segment, SEGMENTS, `segments[${i}]`));
  return segments;
}

function requireKeys(keys: readonly Uint8Array[]): readonly Uint8Array[] {
  requireAtMost(keys.length, MAX_HINT_KEYS, 'keys');
  for (const key of keys) {
    const problem = checkKey(key, DEFAULT_LIMITS);
    if (problem !== undefined) throw problem;
  }
  return keys;
}
