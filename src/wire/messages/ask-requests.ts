import { INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { GROUPS, SEGMENTS, TREE_DIGEST_BYTES } from '../../core/hash-tree.js';
import {
  CLUSTER_IDENTITY_BYTES,
  IDENTITY_BALLOT_BYTES,
} from '../../core/cluster/identity-votes.js';
import { checkKey, DEFAULT_LIMITS } from '../../core/limits.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import { byList, listNamedBy } from '../../io/member-asks.js';
import type { AskKind, AskRequest, HorizonRequest, HorizonSettlement } from '../../io/peer-asks.js';
import {
  hexFromWire,
  progressFromWire,
  progressToWire,
  requireBelow,
  requireBytes,
  requireCount,
  requireName,
  requirePartition,
  requirePartitions,
  requireSmall,
  START_BYTES,
} from './ask-fields.js';
import { clusterIdentityFromWire } from './codec.js';
import { hexToWire, v1 } from './messages.js';
import { decodeBody } from './range-codec.js';
import { featuresFromWire } from './feature-fields.js';
import { MEMBER_REQUESTS } from './member-messages.js';

/** The maximum number of keys in one `owe` request. */
const MAX_HINTED = 16_384;

/** The field names of the oneof in Ask, which are the same in AskReply. */
type AskField = NonNullable<v1.Ask['ask']>;

export const FIELD_OF_ASK: Readonly<Record<AskKind, AskField>> = {
  introduce: 'introduce',
  'record-incarnation': 'recordLife',
  horizons: 'fences',
  'promise-horizon': 'promiseFence',
  'seal-horizon': 'sealFence',
  'commit-horizon': 'commitFence',
  'release-horizon': 'releaseFence',
  digests: 'digests',
  segments: 'segments',
  keys: 'keys',
  owe: 'owe',
  probe: 'probe',
  members: 'members',
  promises: 'promises',
  finalize: 'finalize',
  hold: 'hold',
  'let-go': 'letGo',
  'vote-identity': 'voteIdentity',
  'member-list': 'memberList',
  'list-vote': 'listVote',
};

const KIND_OF_FIELD = new Map<string, AskKind>(
  Object.entries(FIELD_OF_ASK).map(([kind, field]) => [field, kind as AskKind]),
);

/** A decoded request of any kind. */
export type ArrivedAsk = { readonly [K in AskKind]: { kind: K; request: AskRequest<K> } }[AskKind];

interface RequestForm<K extends AskKind> {
  readonly toWire: (request: AskRequest<K>) => object;
  /**
   * `message` has the type of the field. Throws INVALID_ARGUMENT with the field that is out of
   * bounds.
   */
  readonly fromWire: (message: never, from: string) => AskRequest<K>;
}

const FORMS: { readonly [K in AskKind]: RequestForm<K> } = {
  ...MEMBER_REQUESTS,
  introduce: {
    toWire: ({
      remembers,
      clusterIdentity,
      start,
      features,
      ...self
    }): v1.Introduce.$Properties => ({
      self: progressToWire(self),
      ...(remembers === undefined ? {} : { remembers: progressToWire(remembers) }),
      clusterIdentity: hexToWire(clusterIdentity),
      start: hexToWire(start),
      ...(features && { features }),
    }),
    fromWire: ({ self, remembers, clusterIdentity, start, features }: v1.Introduce, from) => ({
      nodeId: from,
      ...progressFromWire(self, 'self'),
      ...clusterIdentityFromWire(clusterIdentity),
      ...(features && { features: featuresFromWire(features) }),
      ...(start.length === 0 ? {} : { start: hexFromWire(start, START_BYTES, 'start') }),
      ...(remembers ? { remembers: progressFromWire(remembers, 'remembers') } : {}),
    }),
  },
  'record-incarnation': {
    toWire: ({ nodeId, incarnation }): v1.RecordLife.$Properties => ({ nodeId, incarnation }),
    fromWire: ({ nodeId, incarnation }: v1.RecordLife) => ({
      nodeId: requireName(nodeId, 'node_id'),
      incarnation: requireSmall(incarnation, INCARNATION_BYTES, 'incarnation'),
    }),
  },
  horizons: {
    toWire: ({ partitions }): v1.FencesRequest.$Properties => ({ partitions }),
    fromWire: ({ partitions }: v1.FencesRequest) => ({ partitions: requirePartitions(partitions) }),
  },
  'promise-horizon': { toWire: horizonToWire, fromWire: horizonFromWire },
  'seal-horizon': {
    toWire: ({ partition, horizon, mark }): v1.SealFence.$Properties => ({
      partition,
      fence: horizon,
      mark,
    }),
    fromWire: (request: v1.SealFence) => ({
      ...horizonFromWire(request),
      mark: requireCount(request.mark, 'mark'),
    }),
  },
  'commit-horizon': { toWire: settlementToWire, fromWire: settlementFromWire },
  'release-horizon': { toWire: settlementToWire, fromWire: settlementFromWire },
  digests: {
    toWire: (request): v1.DigestsRequest.$Properties => request,
    fromWire: ({ partitions, combined, takes, watched }: v1.DigestsRequest, from) => ({
      from,
      partitions: requirePartitions(partitions),
      combined: requireBytes(combined, TREE_DIGEST_BYTES, 'combined'),
      takes,
      ...(watched && { watched }),
    }),
  },
  segments: {
    toWire: (request): v1.SegmentsRequest.$Properties => request,
    fromWire: ({ partition, groups, wide }: v1.SegmentsRequest, from) => ({
      from,
      partition: requirePartition(partition),
      groups: requireGroups(groups),
      wide,
    }),
  },
  keys: {
    toWire: (request): v1.KeysRequest.$Properties => request,
    fromWire: ({ partition, segments }: v1.KeysRequest, from) => ({
      from,
      partition: requirePartition(partition),
      segments: requireSegments(segments),
    }),
  },
  owe: {
    toWire: (request): v1.OweRequest.$Properties => request,
    fromWire: ({ target, keys }: v1.OweRequest) => ({
      target: requireName(target, 'target'),
      keys: requireKeys(keys),
    }),
  },
  hold: {
    toWire: (request): v1.HoldAsk.$Properties => request,
    fromWire: ({ momentMs, isNew }: v1.HoldAsk) => ({ momentMs, isNew }),
  },
  'let-go': {
    toWire: (request): v1.HoldAsk.$Properties => request,
    fromWire: ({ momentMs }: v1.HoldAsk) => ({ momentMs }),
  },
  probe: {
    toWire: ({ target }): v1.ProbeRequest.$Properties => ({ target }),
    fromWire: ({ target }: v1.ProbeRequest) => ({ target: requireName(target, 'target') }),
  },
  members: {
    toWire: (): v1.MembersRequest.$Properties => ({}),
    fromWire: (_: v1.MembersRequest, from) => ({ from }),
  },
  'vote-identity': {
    toWire: ({ ballot, identity }): v1.IdentityBallot.$Properties => ({
      ballot: hexToWire(ballot),
      identity: hexToWire(identity),
    }),
    fromWire: ({ ballot, identity }: v1.IdentityBallot) => ({
      ballot: hexFromWire(ballot, IDENTITY_BALLOT_BYTES, 'ballot'),
      identity: hexFromWire(identity, CLUSTER_IDENTITY_BYTES, 'identity'),
    }),
  },
  finalize: {
    toWire: (request): v1.Features.$Properties => request,
    fromWire(step: v1.Features) {
      const { needs, final } = featuresFromWire(step);
      return { needs, final };
    },
  },
  promises: {
    toWire: ({ partitions, after }): v1.PromisesRequest.$Properties => ({ partitions, after }),
    fromWire: ({ partitions, after }: v1.PromisesRequest) => ({
      partitions: requirePartitions(partitions),
      after,
    }),
  },
};

/** Encodes a request. It does not name the sender, whom the other side knows from the greeting. */
export function encodeAsk<K extends AskKind>(kind: K, request: AskRequest<K>): Uint8Array {
  const ask = { [FIELD_OF_ASK[kind]]: FORMS[kind].toWire(request) };
  return v1.Ask.encode(byList(listNamedBy(request), ask)).finish();
}

/**
 * Decodes a request from the node `from`. Horizons and incarnations are copies; all other bytes are
 * views of `body`. Throws INVALID_ARGUMENT with the field that is out of bounds, and NOT_SUPPORTED
 * for a request of a later release.
 */
export function decodeAsk(body: Uint8Array, from: string): ArrivedAsk {
  const ask = decodeBody(() => v1.Ask.decode(body), 'Ask');
  const kind = KIND_OF_FIELD.get(ask.ask ?? '');
  if (kind === undefined) {
    throw new KvError('NOT_SUPPORTED', 'ask: this release does not know this request');
  }
  const request = FORMS[kind].fromWire(ask[FIELD_OF_ASK[kind]] as never, from);
  return { kind, request: byList(ask.placementVersion || 1, request) } as ArrivedAsk;
}

function horizonToWire({ partition, horizon }: HorizonRequest): v1.FenceRequest.$Properties {
  return { partition, fence: horizon };
}

function horizonFromWire({
  partition,
  fence,
}: {
  readonly partition: number;
  readonly fence: Uint8Array;
}): HorizonRequest {
  return {
    partition: requirePartition(partition),
    horizon: requireSmall(fence, HORIZON_BYTES, 'fence'),
  };
}

function settlementToWire(settlement: HorizonSettlement): v1.SettleFence.$Properties {
  const { partition, horizon, promised } = settlement;
  return { partition, fence: horizon, promised };
}

function settlementFromWire(request: v1.SettleFence): HorizonSettlement {
  const horizon = horizonFromWire(request);
  return { ...horizon, promised: requireSmall(request.promised, HORIZON_BYTES, 'promised') };
}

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
  if (segments.length === 0 || segments.length > SEGMENTS) {
    throw invalidArgument('segments', `${segments.length}, it must be 1 to ${SEGMENTS}`);
  }
  segments.forEach((segment, i) => requireBelow(segment, SEGMENTS, `segments[${i}]`));
  return segments;
}

function requireKeys(keys: readonly Uint8Array[]): readonly Uint8Array[] {
  if (keys.length > MAX_HINTED) {
    throw invalidArgument('keys', `${keys.length}, the limit is ${MAX_HINTED}`);
  }
  for (const key of keys) {
    const problem = checkKey(key, DEFAULT_LIMITS);
    if (problem !== undefined) throw problem;
  }
  return keys;
}
