import { isTombstone, versionOf } from '../../../src/core/records/record.js';
import type { Clock } from '../../../src/io/ports/clock.js';
import { isReplicaFailure, type ApplyResponse, type Peer } from '../../../src/io/messages/peer.js';
import type { RpcKind, RpcResponse, RpcRequest } from '../../../src/io/messages/peer-rpcs.js';
import type { StoreEntry } from '../../../src/io/ports/store.js';
import type { Node } from '../../../src/node/create-node.js';
import type { KnownDefect } from './defects.js';
import type { SimProcess } from '../world/process.js';
import { LONGEST_REQUEST_MS, type Shape } from '../world/shape.js';
import { isRecordKey, wrapPeer, wrapStore } from './wrap.js';

const APPLIED: ApplyResponse = { kind: 'applied' };
const NEVER_MS = 1_000_000_000;

/** Turns off all background repair except hints. */
const HINTS_ALONE: Partial<Shape> = {
  // So many keys that reads do not happen to repair them all.
  keys: Array.from({ length: 300 }, (_, i) => `key/${String(i).padStart(3, '0')}`),
  upkeep: {
    gossipMs: 200,
    antiEntropyMs: NEVER_MS,
    horizonEveryMs: NEVER_MS,
    horizonLagMs: NEVER_MS,
    scrubMs: NEVER_MS,
    maxRequestMs: LONGEST_REQUEST_MS,
  },
};

/** Advances horizons as early and as often as possible. */
const QUICK_HORIZONS: Partial<Shape> = {
  faultGapMs: 600,
  faultsAtOnce: 1,
  upkeep: {
    gossipMs: 200,
    antiEntropyMs: 100,
    horizonEveryMs: 200,
    horizonLagMs: 600,
    scrubMs: 100,
    maxRequestMs: LONGEST_REQUEST_MS,
  },
};

/** With so many keys each is rarely used, so a stale copy stays stale for a while. */
const MANY_KEYS = Array.from({ length: 100 }, (_, i) => `key/${i + 100}`);

/** So fast that a node that lost data is rebuilt while requests from before are still in flight. */
const QUICK_MACHINES: Partial<Shape> = {
  tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
  disk: { syncMs: 0.5, readMs: 0.05, walkMs: 0.2, openMs: 20 },
};

/** Defects in repair and in tombstone collection. */
export const REPAIR_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'a tombstone is dropped by its age',
    laws: ['fresh-reads', 'equal-replicas'],
    workloads: ['deletes', 'levels'],
    store: (opener, process) =>
      wrapStore(opener, (store) => {
        const { clock } = process;
        return {
          get: async (key) => {
            const value = await store.get(key);
            return isOld(clock, key, value) ? undefined : value;
          },
          getMany: async (keys) => {
            const values = await store.getMany(keys);
            return values.map((value, i) =>
              isOld(clock, keys[i] as Uint8Array, value) ? undefined : value,
            );
          },
          cursor: (range) => {
            const cursor = store.cursor(range);
            return {
              close: () => cursor.close(),
              async next(count): Promise<readonly StoreEntry[]> {
                for (;;) {
                  const entries = await cursor.next(count);
                  const left = entries.filter(([key, value]) => !isOld(clock, key, value));
                  if (left.length > 0 || entries.length === 0) return left;
                }
              },
            };
          },
        };
      }),
  },
  {
    name: 'an exchange goes one way: one node gives and is given nothing',
    laws: ['fresh-reads', 'equal-replicas'],
    shownBy: 15,
    faults: ['crash', 'cut', 'isolate', 'halves'],
    nodes: 3,
    peer: (peer, { name }) =>
      name === 'n1'
        ? withAlteredRpc(peer, 'keys', (reply) => ({ ...reply, keys: [], headers: [] }))
        : peer.nodeId === 'n1'
          ? wrapPeer(peer, {
              apply: (call, slot) => {
                if (call.source === 'write') peer.apply(call, slot);
                else queueMicrotask(() => call.onApplied(slot, APPLIED));
              },
            })
          : peer,
  },
  {
    name: 'a hint is dropped',
    laws: ['equal-replicas', 'clean-run'],
    shownBy: 2,
    faults: ['cut', 'isolate', 'halves', 'drop'],
    shape: HINTS_ALONE,
    node({ replica: { hints } }) {
      hints.mark = () => {};
    },
  },
  {
    name: 'a horizon ignores a replica that cannot be reached',
    laws: ['fresh-reads', 'safe-tombstone-gc'],
    shownBy: 82,
    faults: ['isolate'],
    nodes: 3,
    workloads: ['deletes'],
    shape: QUICK_HORIZONS,
    peer: (peer, process) => {
      let last: RpcResponse<'introduce'> | undefined;
      const none = new Uint8Array(0);
      /** Makes up an agreeing response in place of the unreachable replica's. */
      const instead = (kind: RpcKind, request: object): object | undefined => {
        const consent = { kind: 'reply' };
        if (kind === 'introduce') return last;
        if (kind === 'seal-horizon' || kind === 'commit-horizon') return consent;
        if (kind === 'digests') {
          return { ...consent, ready: true, equal: true, busy: false, digests: none };
        }
        if (kind !== 'promise-horizon') return undefined;
        const { horizon } = request as RpcRequest<'promise-horizon'>;
        return { ...consent, promised: horizon, sealed: none, committed: none, changeCount: 0 };
      };
      const hasty = wrapPeer(peer, {
        async callRpc(kind, request, deadlineMs) {
          const guess = instead(kind, request);
          const asked = peer.callRpc(kind, request, deadlineMs);
          if (guess === undefined) return asked;
          const waited = new Promise<undefined>((resolve) => {
            process.post(60, () => resolve(undefined));
          });
          const answer = await Promise.race([asked, waited]);
          if (answer === undefined || isReplicaFailure(answer)) return guess as never;
          if (kind === 'introduce') last = answer as RpcResponse<'introduce'>;
          return answer;
        },
      });
      return Object.defineProperty(hasty, 'connected', { value: true });
    },
  },
  {
    name: 'a horizon is committed before replicas were found equal',
    laws: ['fresh-reads', 'safe-tombstone-gc'],
    shownBy: 141,
    faults: ['cut', 'isolate', 'halves', 'disk-fail', 'crash', 'drop'],
    workloads: ['deletes'],
    shape: QUICK_HORIZONS,
    peer: (peer) => {
      const blind = withAlteredRpc(peer, 'digests', (reply) => ({
        ...reply,
        equal: true,
        digests: new Uint8Array(0),
      }));
      // Also ignore a replica that refuses the horizon because its data has changed since.
      return withAlteredRpc(blind, 'seal-horizon', undefined, () => ({ kind: 'reply' }));
    },
  },
  {
    name: 'a tree is not told of one kind of change',
    laws: ['true-hash-trees'],
    shape: { upkeep: { ...QUICK_HORIZONS.upkeep, scrubMs: NEVER_MS } as Shape['upkeep'] },
    node({ replica: { trees } }) {
      const replace = trees.replace.bind(trees);
      // Skip the insertion of a new key if its hash is odd.
      trees.replace = (keyHash, before, after) => {
        if (before !== undefined || (keyHash & 1) === 0) replace(keyHash, before, after);
      };
    },
  },
  {
    name: 'a forgotten tail votes',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 114,
    faults: ['old-disk', 'lost-tail', 'damaged-log', 'cut', 'isolate'],
    workloads: ['quorum'],
    nodes: 3,
    shape: {
      replication: 3,
      faultGapMs: 150,
      faultsAtOnce: 3,
      thinkMs: 20,
      keys: MANY_KEYS,
      ...QUICK_MACHINES,
    },
    store: (opener) => ({
      open: () => opener.open(),
      hasSpaceToOpen: () => opener.hasSpaceToOpen(),
      verify: async () => 'intact',
      acceptDamage: () => opener.acceptDamage(),
      setAside: (reason) => opener.setAside(reason),
      salvage: () => opener.salvage(),
    }),
    // No node learns what others remember of it, and each claims that its data is complete.
    peer: (peer) =>
      wrapPeer(peer, {
        async callRpc(kind, request, deadlineMs) {
          if (kind !== 'introduce') return peer.callRpc(kind, request, deadlineMs);
          const { remembers, ...said } = request as RpcRequest<'introduce'>;
          const answer = await peer.callRpc('introduce', said, deadlineMs);
          if (isReplicaFailure(answer)) return answer;
          const { remembers: _, ...reply } = answer;
          const commitCounter = Math.max(reply.commitCounter, remembers?.commitCounter ?? 0);
          return { ...reply, commitCounter } as never;
        },
      }),
  },
  {
    name: 'a node that forgot is rebuilt from one replica',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 246,
    faults: ['empty-disk', 'cut', 'halves'],
    workloads: ['quorum'],
    nodes: 3,
    shape: {
      replication: 3,
      faultGapMs: 150,
      faultsAtOnce: 3,
      thinkMs: 20,
      keys: MANY_KEYS,
      ...QUICK_MACHINES,
    },
    node(node, process) {
      nodeOf.set(process, node);
    },
    peer(peer, process) {
      // During a rebuild, all peers but the first seem to have no data.
      const first = process.name === 'n1' ? 'n2' : 'n1';
      const isWithheld = () =>
        peer.nodeId !== first && nodeOf.get(process)?.replica.servingState.state === 'refilling';
      const equal = withAlteredRpc(peer, 'digests', (reply) =>
        isWithheld()
          ? { ...reply, ready: true, busy: false, equal: true, digests: new Uint8Array(0) }
          : reply,
      );
      return wrapPeer(equal, {
        scan: async (request, deadlineMs) =>
          isWithheld()
            ? { kind: 'page', entries: [], corrupt: [] }
            : peer.scan(request, deadlineMs),
      });
    },
  },
];

/** Which node runs in a process. */
const nodeOf = new WeakMap<SimProcess, Node>();

function isOld(clock: Clock, key: Uint8Array, value: Uint8Array | undefined): boolean {
  if (value === undefined || !isRecordKey(key) || !isTombstone(value)) return false;
  return versionOf(value).wallMs < clock.wallMs() - 800;
}

/** Alters the peer's answers: `change` rewrites a reply, and `instead` replaces a failure. */
function withAlteredRpc<A extends RpcKind>(
  peer: Peer,
  asked: A,
  change?: (reply: RpcResponse<A>, request: RpcRequest<A>) => RpcResponse<A>,
  instead?: (request: RpcRequest<A>) => RpcResponse<A> | undefined,
): Peer {
  return wrapPeer(peer, {
    async callRpc(kind, request, deadlineMs) {
      const answer = await peer.callRpc(kind, request, deadlineMs);
      if (kind !== (asked as string)) return answer;
      if (isReplicaFailure(answer)) return (instead?.(request) as never) ?? answer;
      return (change?.(answer, request) as never) ?? answer;
    },
  });
}
