// Tests the encoding of the background RPCs between nodes. In the proto file, a request is an
// `Ask`, a horizon a `fence` and an incarnation a `life`, and `owe` stores hints.
//
// The sizes in bytes: an incarnation 8, a digest 8 (4 unless `wide`), a horizon or ballot 16, a
// partition's three horizons 48, a header 25 and a set of partitions 32. A hash tree has 128 groups
// of 16 segments. The 'n2' that `decodeRpc` takes is the sender.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import type { GossipUpdate } from '../../../src/core/cluster/membership.js';
import { countPartitions } from '../../../src/core/cluster/partition-set.js';
import { createInitialList, NO_LIST_VOTES } from '../../../src/core/members/member-list.js';
import { PARTITION_STATES } from '../../../src/core/members/partition-states.js';
import {
  DONE,
  type RpcBody,
  type RpcKind,
  type RpcResponse,
  type RpcRequest,
  type CommitProgress,
} from '../../../src/io/messages/peer-rpcs.js';
import {
  decodeRpc,
  decodeRpcResponse,
  encodeRpc,
  encodeRpcResponse,
} from '../../../src/wire/messages/rpc-codecs.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { text } from '../../support/fake-node.js';

const OPTIONS = { numRuns: 100, seed: 404 };

const bytes = (length: number) => fc.uint8Array({ minLength: length, maxLength: length });
const names = fc.string({ minLength: 1, maxLength: 20 });
const counts = fc.maxSafeNat();
const partitions = fc.nat(255);
const incarnations = bytes(8);
const horizons = bytes(16);
const optionalHorizons = fc.oneof(fc.constant(new Uint8Array(0)), horizons);
const partitionSets = bytes(32);
const keyLists = fc.array(fc.uint8Array({ minLength: 1, maxLength: 30 }), { maxLength: 8 });
const progress: fc.Arbitrary<CommitProgress> = fc.record({
  incarnation: incarnations,
  commitCounter: counts,
});
const gossipUpdates: fc.Arbitrary<GossipUpdate> = fc.record({
  nodeId: names,
  address: names,
  generation: counts,
  status: fc.constantFrom('alive', 'suspect', 'dead'),
});
const placementVersion = fc.integer({ min: 1, max: 2_000 });
const horizonRequests = fc.record({ partition: partitions, placementVersion, horizon: horizons });
const commitsOrReleases = fc.record({
  partition: partitions,
  placementVersion,
  horizon: horizons,
  promised: horizons,
});
const done = fc.constant(DONE);
const reply = fc.constant('reply' as const);
/** Fields that are left out if they are empty. */
const memory = fc.oneof(
  fc.record({}),
  progress.map((remembers) => ({ remembers })),
);

const hex = (length: number) => bytes(length).map((drawn) => Buffer.from(drawn).toString('hex'));
const clusters = fc.oneof(fc.constant(''), hex(16));
const ofCluster = fc.oneof(
  fc.record({}),
  hex(16).map((clusterIdentity) => ({ clusterIdentity })),
);
const list = {
  ...createInitialList({
    members: [{ id: 'n1', address: 'a:1', zone: 'z', seat: 'n0' }],
    replication: 3,
  }),
  ofLaterRelease: true,
};
const news = { clusterIdentity: 'ab', version: 1, list };
const report = {
  partitionStates: PARTITION_STATES,
  waitReason: '',
  isQuarantined: false,
  isBusy: true,
  held: 7,
  copied: 0,
};
const featureNames = fc.subarray(['add', 'finalize', 'later']);
const ballots = fc.oneof(fc.constant(''), hex(12));

/** The requests and replies of each kind of RPC. */
const RPCS: {
  readonly [K in RpcKind]: {
    readonly request: fc.Arbitrary<RpcRequest<K>>;
    readonly replyTo: (request: RpcRequest<K>) => fc.Arbitrary<RpcResponse<K>>;
  };
} = {
  introduce: {
    request: fc
      .tuple(progress, memory, ofCluster, hex(8))
      .map(([self, known, of, start]) => ({ nodeId: 'n2', start, ...self, ...known, ...of })),
    replyTo: () =>
      fc
        .tuple(progress, memory, fc.constantFrom('serving', 'waiting', 'refilling'), ofCluster)
        .map(([self, known, state, of]) => ({
          kind: 'reply',
          state,
          ...of,
          ...self,
          ...known,
        })),
  },
  'record-incarnation': {
    request: fc.record({ nodeId: names, incarnation: incarnations }),
    replyTo: () => done,
  },
  horizons: {
    request: fc.record({ partitions: partitionSets, placementVersion }),
    replyTo: (request) =>
      fc.record({ kind: reply, horizons: bytes(48 * countPartitions(request.partitions)) }),
  },
  'promise-horizon': {
    request: horizonRequests,
    replyTo: () =>
      fc.record({
        kind: reply,
        promised: horizons,
        sealed: optionalHorizons,
        committed: optionalHorizons,
        changeCount: counts,
      }),
  },
  'seal-horizon': {
    request: fc.record({
      partition: partitions,
      placementVersion,
      horizon: horizons,
      changeCount: counts,
    }),
    replyTo: () => done,
  },
  'commit-horizon': { request: commitsOrReleases, replyTo: () => done },
  'release-horizon': { request: commitsOrReleases, replyTo: () => done },
  finalize: {
    request: fc.record({ needs: featureNames, final: featureNames }),
    replyTo: () =>
      fc.record({
        kind: reply,
        features: fc.record({ knows: featureNames, needs: featureNames, final: featureNames }),
        isNew: fc.boolean(),
      }),
  },
  'member-list': {
    request: fc.constant({ ...news, from: 'n2' }),
    replyTo: () => fc.constant({ kind: 'reply', ...news, report }),
  },
  'list-vote': {
    request: fc.constant({ ...news, ballot: '01', proposal: list }),
    replyTo: () => fc.constant({ kind: 'reply', ...news, votes: NO_LIST_VOTES }),
  },
  'vote-identity': {
    request: fc.record({ ballot: ballots, identity: clusters }),
    replyTo: () =>
      fc.record({
        kind: reply,
        promised: ballots,
        accepted: ballots,
        identity: clusters,
        decided: clusters,
      }),
  },
  promises: {
    request: fc.record({
      partitions: partitionSets,
      placementVersion,
      after: fc.uint8Array({ maxLength: 30 }),
    }),
    replyTo: () =>
      fc
        .record({
          kind: reply,
          ballots: fc.array(bytes(16), { maxLength: 8 }),
          more: fc.boolean(),
        })
        .map((fields) => ({ ...fields, keys: fields.ballots.map((_, i) => text(`k${i}`)) })),
  },
  digests: {
    request: fc.record({
      from: fc.constant('n2'),
      partitions: partitionSets,
      placementVersion,
      combined: bytes(8),
      onlyPulls: fc.boolean(),
    }),
    replyTo: (request) =>
      fc
        .oneof(
          fc.constantFrom(
            { ready: false, equal: false, busy: false, digests: new Uint8Array(0) },
            { ready: true, equal: true, busy: false, digests: new Uint8Array(0) },
            { ready: true, equal: false, busy: true, digests: new Uint8Array(0) },
          ),
          bytes(8 * countPartitions(request.partitions)).map((digests) => ({
            ready: true,
            equal: false,
            busy: false,
            digests,
          })),
        )
        .map((answer) => ({ kind: 'reply', ...answer })),
  },
  segments: {
    request: fc.record({
      from: fc.constant('n2'),
      partition: partitions,
      placementVersion,
      groups: fc.uniqueArray(fc.nat(127)).map((groups) => Uint8Array.from(groups).sort()),
      wide: fc.boolean(),
    }),
    replyTo: ({ groups, wide }) =>
      fc.record({
        kind: reply,
        digests: bytes((groups.length === 0 ? 128 : groups.length * 16) * (wide ? 8 : 4)),
        promised: optionalHorizons,
        committed: optionalHorizons,
      }),
  },
  keys: {
    request: fc.record({
      from: fc.constant('n2'),
      partition: partitions,
      placementVersion,
      segments: fc.array(fc.nat(2_047), { minLength: 1, maxLength: 12 }),
    }),
    replyTo: ({ segments }) =>
      fc
        .tuple(
          fc.array(fc.tuple(fc.uint8Array({ minLength: 1, maxLength: 30 }), bytes(25))),
          keyLists,
          fc.integer({ min: 1, max: segments.length }),
          optionalHorizons,
        )
        .map(([rows, corrupt, listed, committed]) => ({
          kind: 'reply',
          keys: rows.map(([key]) => key),
          headers: rows.map(([, header]) => header),
          corrupt,
          listed,
          committed,
        })),
  },
  'store-hints': { request: fc.record({ target: names, keys: keyLists }), replyTo: () => done },
  'hold-snapshot': {
    request: fc.record({ snapshotMs: fc.maxSafeNat(), isNew: fc.boolean() }),
    replyTo: () => fc.record({ kind: reply }),
  },
  'release-snapshot': {
    request: fc.record({
      snapshotMs: fc.maxSafeNat(),
      isBackedUp: fc.boolean(),
      lacksRoles: fc.boolean(),
    }),
    replyTo: () => fc.record({ kind: reply }),
  },
  'running-commits': {
    request: fc.constant({}),
    replyTo: () => fc.record({ kind: reply, keyHashes: fc.array(fc.nat(0xffff_ffff)) }),
  },
  probe: {
    request: fc.record({ target: names }),
    replyTo: () => fc.record({ kind: reply, reached: fc.boolean() }),
  },
  members: {
    request: fc.record({ from: fc.constant('n2') }),
    replyTo: () => fc.record({ kind: reply, members: fc.array(gossipUpdates, { maxLength: 8 }) }),
  },
};
const KINDS = Object.keys(RPCS) as RpcKind[];

/** A request with a reply that fits it. */
function requestsWithReplies<K extends RpcKind>(
  kind: K,
): fc.Arbitrary<{ readonly request: RpcRequest<K>; readonly answer: RpcResponse<K> }> {
  const { request, replyTo } = RPCS[kind];
  return request.chain((what) => replyTo(what).map((answer) => ({ request: what, answer })));
}

/** Turns the decoder's Buffers into plain bytes, to compare them. */
function plain(value: unknown): unknown {
  if (value instanceof Uint8Array) return Buffer.from(value).toString('hex');
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== 'object' || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, plain(part)]));
}

describe.each(KINDS)('%s', (kind) => {
  test('is decoded as it was sent, as is its reply', () => {
    fc.assert(
      fc.property(requestsWithReplies(kind), ({ request, answer }) => {
        const arrived = decodeRpc(encodeRpc(kind, request), 'n2');
        expect(arrived.kind).toBe(kind);
        expect(plain(arrived.request)).toEqual(plain(request));
        const reread = decodeRpcResponse(kind, request, encodeRpcResponse(kind, answer));
        expect(plain(reread)).toEqual(plain(answer));
      }),
      OPTIONS,
    );
  });

  test("is decoded or refused with the field's name if it is cut short or altered", () => {
    fc.assert(
      fc.property(
        requestsWithReplies(kind),
        fc.nat(),
        fc.nat(),
        fc.integer({ min: 0, max: 255 }),
        ({ request, answer }, length, at, byte) => {
          const damage = (encoded: Uint8Array): Uint8Array => {
            const damaged = Uint8Array.from(encoded);
            if (damaged.length > 0) damaged[at % damaged.length] = byte;
            return damaged.subarray(0, length % (damaged.length + 1));
          };
          expectDecodedOrRefused(() => decodeRpc(damage(encodeRpc(kind, request)), 'n2'));
          expectDecodedOrRefused(() =>
            decodeRpcResponse(kind, request, damage(encodeRpcResponse(kind, answer))),
          );
        },
      ),
      OPTIONS,
    );
  });
});

test("random bytes are decoded or refused with the field's name", () => {
  fc.assert(
    fc.property(
      fc.uint8Array({ maxLength: 80 }),
      fc
        .constantFrom(...KINDS)
        .chain((kind) => fc.tuple(fc.constant(kind), requestsWithReplies(kind))),
      (garbage, [kind, { request }]) => {
        expectDecodedOrRefused(() => decodeRpc(garbage, 'n2'));
        expectDecodedOrRefused(() => decodeRpcResponse(kind, request, garbage));
      },
    ),
    OPTIONS,
  );
});

function expectDecodedOrRefused(read: () => unknown): void {
  try {
    read();
  } catch (error) {
    expect(error).toBeInstanceOf(KvError);
    const isUnknown = (error as KvError).message.endsWith('does not know this request');
    expect(error).toMatchObject({
      code: isUnknown ? 'NOT_SUPPORTED' : 'INVALID_ARGUMENT',
      outcome: 'none',
    });
    expect((error as KvError).message).toMatch(/^[a-z_]+(\[\d+\])?(\.[a-z_]+)?: ./);
  }
}

function decodingRequest(body: v1.Ask.$Properties): () => unknown {
  return () => decodeRpc(v1.Ask.encode(body).finish(), 'n2');
}

function decodingReply<K extends RpcKind>(
  kind: K,
  request: RpcBody<K>,
  body: v1.AskReply.$Properties,
): () => unknown {
  return () => decodeRpcResponse(kind, request as RpcRequest<K>, v1.AskReply.encode(body).finish());
}

test('malformed requests and replies are refused with the field and the bound', () => {
  const set = Buffer.alloc(32, 1);
  const groups = Uint8Array.of(1, 2);
  const segments = { from: 'n2', partition: 0, groups, wide: false };
  const refusals: [() => unknown, string][] = [
    [
      decodingRequest({ finalize: { needs: [''] } }),
      'needs[0]: 0 characters, it must have 1 to 300',
    ],
    [decodingRequest({ introduce: {} }), 'self.incarnation: 0 bytes, it must be 8'],
    [
      decodingRequest({
        introduce: { self: { incarnation: text('12345678'), commitCounter: 2 ** 60 } },
      }),
      'self.commit_counter: 1152921504606847000, the limit is 9007199254740991',
    ],
    [
      decodingRequest({ recordLife: { nodeId: '' } }),
      'node_id: 0 characters, it must have 1 to 300',
    ],
    [
      decodingRequest({ recordLife: { nodeId: 'n', incarnation: text('123') } }),
      'incarnation: 3 bytes, it must be 8',
    ],
    [decodingRequest({ fences: { partitions: text('1') } }), 'partitions: 1 bytes, it must be 32'],
    [decodingRequest({ promiseFence: { partition: 256 } }), 'partition: 256, it must be below 256'],
    [decodingRequest({ commitFence: { partition: 255 } }), 'fence: 0 bytes, it must be 16'],
    [
      decodingRequest({ releaseFence: { fence: Buffer.alloc(16) } }),
      'promised: 0 bytes, it must be 16',
    ],
    [decodingRequest({ digests: { partitions: set } }), 'combined: 0 bytes, it must be 8'],
    [
      decodingRequest({ segments: { groups: Uint8Array.of(128) } }),
      'groups[0]: 128, it must be below 128',
    ],
    [
      decodingRequest({ segments: { groups: Uint8Array.of(5, 5) } }),
      'groups[1]: 5 does not follow 5',
    ],
    [decodingRequest({ keys: {} }), 'segments: 0, it must be 1 to 2048'],
    [
      decodingRequest({ keys: { segments: [1, 2_048] } }),
      'segments[1]: 2048, it must be below 2048',
    ],
    [decodingRequest({ owe: { target: 'n', keys: [text('')] } }), 'key: must not be empty'],
    [decodingRequest({ probe: {} }), 'target: 0 characters, it must have 1 to 300'],
    [decodingReply('probe', { target: 'n' }, { owe: {} }), 'reply: it does not answer "probe"'],
    [
      decodingReply('horizons', { partitions: set }, { fences: { fences: text('') } }),
      // `set` has 32 partitions, of 48 bytes each.
      'fences: 0 bytes, it must be 1536',
    ],
    [
      decodingReply(
        'digests',
        { from: 'n2', partitions: set, combined: text('12345678') },
        { digests: { ready: true, equal: true, digests: text('1') } },
      ),
      'digests: 1 bytes, it must be 0',
    ],
    [decodingReply('segments', segments, { segments: {} }), 'digests: 0 bytes, it must be 128'],
    [
      decodingReply('segments', segments, {
        segments: { digests: Buffer.alloc(128), committed: text('1') },
      }),
      'committed: 1 bytes, it must be 16, or 0 for none',
    ],
    [
      decodingReply(
        'keys',
        { from: 'n2', partition: 0, segments: [1] },
        { keys: { keys: [text('k')], headers: text('short'), listed: 1 } },
      ),
      'headers: 5 bytes, it must be 25',
    ],
    [
      decodingReply('keys', { from: 'n2', partition: 0, segments: [1] }, { keys: { listed: 2 } }),
      'listed: 2, it must be 1 to 1',
    ],
    [
      decodingReply(
        'members',
        { from: 'n2' },
        { members: { members: [{ nodeId: 'n', address: '' }] } },
      ),
      'members[0].address: 0 characters, it must have 1 to 300',
    ],
  ];
  for (const [attempt, message] of refusals)
    expect(attempt).toThrow(new KvError('INVALID_ARGUMENT', message));
});
