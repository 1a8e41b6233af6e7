import { hexOf } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import {
  GROUPS,
  digestBytes,
  SEGMENTS_PER_GROUP,
  TREE_DIGEST_BYTES,
} from '../../core/hash-tree.js';
import {
  CLUSTER_IDENTITY_BYTES,
  IDENTITY_BALLOT_BYTES,
} from '../../core/cluster/identity-votes.js';
import { countPartitions } from '../../core/cluster/partition-set.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import {
  DONE,
  type AskKind,
  type AskReply,
  type AskRequest,
  type KeysReply,
  type ReplicaState,
} from '../../io/peer-asks.js';
import {
  hexFromWire,
  progressFromWire,
  progressToWire,
  requireBytes,
  requireCount,
  requireHorizon,
  requireSmall,
  rumoursFromWire,
  rumoursToWire,
} from './ask-fields.js';
import { FIELD_OF_ASK } from './ask-requests.js';
import { clusterIdentityFromWire } from './codec.js';
import { hexToWire, v1 } from './messages.js';
import { decodeBody } from './range-codec.js';
import { featuresFromWire } from './feature-fields.js';
import { EPOCH_BYTES, MAX_POSITION } from '../../core/watch/resume-token.js';
import { MEMBER_REPLIES } from './member-messages.js';

const STATE_TO_WIRE: Readonly<Record<ReplicaState, v1.ReplicaState>> = {
  serving: v1.ReplicaState.REPLICA_SERVING,
  waiting: v1.ReplicaState.REPLICA_WAITING,
  refilling: v1.ReplicaState.REPLICA_REFILLING,
};

/** Index: the number on the wire. */
const STATES: readonly ReplicaState[] = ['serving', 'waiting', 'refilling'];

interface ReplyForm<K extends AskKind> {
  readonly toWire: (reply: AskReply<K>) => object;
  /**
   * `message` has the type of the field. Throws INVALID_ARGUMENT if it does not fit the request.
   */
  readonly fromWire: (message: never, request: AskRequest<K>) => AskReply<K>;
}

const NOTHING_TO_SAY = { toWire: (): v1.Done.$Properties => ({}), fromWire: () => DONE };

const FORMS: { readonly [K in AskKind]: ReplyForm<K> } = {
  ...MEMBER_REPLIES,
  introduce: {
    toWire: ({
      state,
      remembers,
      clusterIdentity,
      features,
      listVersion,
      ...self
    }): v1.Introduced.$Properties => ({
      self: progressToWire(self),
      ...(remembers === undefined ? {} : { remembers: progressToWire(remembers) }),
      state: STATE_TO_WIRE[state],
      ...(listVersion !== undefined && { listVersion }),
      clusterIdentity: hexToWire(clusterIdentity),
      ...(features && { features }),
    }),
    fromWire: ({
      self,
      remembers,
      state,
      clusterIdentity,
      features,
      listVersion,
    }: v1.Introduced) => ({
      kind: 'reply',
      ...(listVersion > 0 && { listVersion }),
      ...progressFromWire(self, 'self'),
      ...(remembers ? { remembers: progressFromWire(remembers, 'remembers') } : {}),
      // A state of a later release counts as the one in which a node is trusted least.
      state: STATES[state] ?? 'refilling',
      ...clusterIdentityFromWire(clusterIdentity),
      ...(features && { features: featuresFromWire(features) }),
    }),
  },
  'record-incarnation': NOTHING_TO_SAY,
  hold: NOTHING_TO_SAY,
  'let-go': NOTHING_TO_SAY,
  horizons: {
    toWire: ({ horizons }): v1.FencesReply.$Properties => ({ fences: horizons }),
    fromWire: ({ fences }: v1.FencesReply, { partitions }) => ({
      kind: 'reply',
      horizons: requireBytes(fences, 3 * HORIZON_BYTES * countPartitions(partitions), 'fences'),
    }),
  },
  'promise-horizon': {
    toWire: (reply): v1.PromisedFence.$Properties => reply,
    fromWire: ({ promised, sealed, committed, mark }: v1.PromisedFence) => ({
      kind: 'reply',
      promised: requireSmall(promised, HORIZON_BYTES, 'promised'),
      sealed: requireHorizon(sealed, 'sealed'),
      committed: requireHorizon(committed, 'committed'),
      mark: requireCount(mark, 'mark'),
    }),
  },
  'seal-horizon': NOTHING_TO_SAY,
  'commit-horizon': NOTHING_TO_SAY,
  'release-horizon': NOTHING_TO_SAY,
  digests: {
    toWire: ({ ready, equal, busy, digests, changes }): v1.DigestsReply.$Properties => ({
      ready,
      equal,
      busy,
      digests,
      ...(changes && { epoch: Buffer.from(changes.epoch, 'hex'), position: changes.position }),
    }),
    fromWire: (
      { ready, equal, busy, digests, epoch, position }: v1.DigestsReply,
      { partitions },
    ) => {
      const isTold = epoch.length === EPOCH_BYTES && position <= MAX_POSITION;
      const isCompared = ready && !equal && !busy;
      const bytes = isCompared ? TREE_DIGEST_BYTES * countPartitions(partitions) : 0;
      return {
        kind: 'reply',
        ready,
        equal,
        busy,
        digests: requireBytes(digests, bytes, 'digests'),
        ...(isTold && { changes: { epoch: hexOf(epoch), position } }),
      };
    },
  },
  segments: {
    toWire: (reply): v1.SegmentsReply.$Properties => reply,
    fromWire: ({ digests, promised, committed }: v1.SegmentsReply, { groups, wide }) => {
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
    toWire: ({ keys, headers, corrupt, listed, committed }): v1.KeysReply.$Properties => ({
      keys,
      headers: Buffer.concat(headers),
      corrupt,
      listed,
      committed,
    }),
    fromWire: keysFromWire,
  },
  owe: NOTHING_TO_SAY,
  probe: {
    toWire: ({ reached }): v1.ProbeReply.$Properties => ({ reached }),
    fromWire: ({ reached }: v1.ProbeReply) => ({ kind: 'reply', reached }),
  },
  members: {
    toWire: ({ members }): v1.MembersReply.$Properties => ({ members: rumoursToWire(members) }),
    fromWire: ({ members }: v1.MembersReply) => ({
      kind: 'reply',
      members: rumoursFromWire(members, 'members'),
    }),
  },
  'vote-identity': {
    toWire: ({ promised, accepted, identity, decided }): v1.IdentityVotes.$Properties => ({
      promised: hexToWire(promised),
      accepted: hexToWire(accepted),
      identity: hexToWire(identity),
      decided: hexToWire(decided),
    }),
    fromWire: ({ promised, accepted, identity, decided }: v1.IdentityVotes) => ({
      kind: 'reply',
      promised: hexFromWire(promised, IDENTITY_BALLOT_BYTES, 'promised'),
      accepted: hexFromWire(accepted, IDENTITY_BALLOT_BYTES, 'accepted'),
      identity: hexFromWire(identity, CLUSTER_IDENTITY_BYTES, 'identity'),
      decided: hexFromWire(decided, CLUSTER_IDENTITY_BYTES, 'decided'),
    }),
  },
  finalize: {
    toWire: (reply): v1.FinalizeReply.$Properties => reply,
    fromWire: ({ features, isNew }: v1.FinalizeReply) => ({
      kind: 'reply',
      features: featuresFromWire(features ?? {}),
      isNew,
    }),
  },
  promises: {
    toWire: ({ keys, ballots, more }): v1.PromisesReply.$Properties => ({
      keys,
      ballots: Buffer.concat(ballots),
      more,
    }),
    fromWire: ({ keys, ballots, more }: v1.PromisesReply) => {
      const bytes = requireBytes(ballots, VERSION_BYTES * keys.length, 'ballots');
      return {
        kind: 'reply',
        keys,
        ballots: keys.map((_, i) => bytes.subarray(i * VERSION_BYTES, (i + 1) * VERSION_BYTES)),
        more,
      };
    },
  },
};

export function encodeAskReply<K extends AskKind>(kind: K, reply: AskReply<K>): Uint8Array {
  return v1.AskReply.encode({ [FIELD_OF_ASK[kind]]: FORMS[kind].toWire(reply) }).finish();
}

/**
 * Decodes the reply to a request. Horizons and incarnations are copies; all other bytes are views
 * of `body`. Throws INVALID_ARGUMENT with the field that does not fit the request.
 */
export function decodeAskReply<K extends AskKind>(
  kind: K,
  request: AskRequest<K>,
  body: Uint8Array,
): AskReply<K> {
  const reply = decodeBody(() => v1.AskReply.decode(body), 'AskReply');
  const message = reply[FIELD_OF_ASK[kind]];
  if (!message) throw invalidArgument('reply', `it does not answer "${kind}"`);
  return FORMS[kind].fromWire(message as never, request);
}

function keysFromWire(reply: v1.KeysReply, { segments }: AskRequest<'keys'>): KeysReply {
  const { keys, headers, corrupt, listed, committed } = reply;
  requireBytes(headers, keys.length * HEADER_BYTES, 'headers');
  if (listed < 1 || listed > segments.length) {
    throw invalidArgument('listed', `${listed}, it must be 1 to ${segments.length}`);
  }
  return {
    kind: 'reply',
    keys,
    headers: keys.map((_, i) => headers.subarray(i * HEADER_BYTES, (i + 1) * HEADER_BYTES)),
    corrupt,
    listed,
    committed: requireHorizon(committed, 'committed'),
  };
}
