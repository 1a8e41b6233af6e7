import type { Peer, ReplicaFailure } from '../../../src/io/messages/peer.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import type { KnownDefect } from './defects.js';
import type { SimProcess } from '../world/process.js';
import { LONGEST_REQUEST_MS, type Shape } from '../world/shape.js';
import { wrapPeer } from './wrap.js';

const NEVER_MS = 1_000_000_000;
/** Longer than it takes to lose a disk and to be rebuilt. */
const SLOW_MS = 600;
/** Long enough for a record to be damaged, found and repaired, but within the caller's timeout. */
const LATE_MS = 900;
/** Anti-entropy is refused until the node's monotonic clock reaches this. */
const ALONE_MS = 6_000;

const NO_UPKEEP: Shape['upkeep'] = {
  gossipMs: 200,
  antiEntropyMs: NEVER_MS,
  horizonEveryMs: NEVER_MS,
  horizonLagMs: NEVER_MS,
  scrubMs: NEVER_MS,
  maxRequestMs: LONGEST_REQUEST_MS,
};

/**
 * Three fast nodes that lose their disks. There are so many keys that few are used twice, so only a
 * rebuild brings back a missed write.
 */
const FORGETFUL: Pick<KnownDefect, 'nodes' | 'faults' | 'workloads' | 'shape'> = {
  nodes: 3,
  faults: ['empty-disk'],
  workloads: ['deletes'],
  shape: {
    keys: Array.from({ length: 300 }, (_, i) => `key/${String(i).padStart(3, '0')}`),
    thinkMs: 20,
    faultGapMs: 400,
    faultsAtOnce: 1,
    tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
    disk: { syncMs: 0.5, readMs: 0.05, walkMs: 0.2, openMs: 5 },
    upkeep: NO_UPKEEP,
  },
};

const BUSY: ReplicaFailure = {
  kind: 'refused',
  code: 'UNAVAILABLE',
  message: 'refused on purpose',
};

/** Defects that count an answer from before a disk or a record was lost. */
export const EARLIER_INCARNATION_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'an answer of an earlier incarnation is counted',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 15,
    ...FORGETFUL,
    ...countedTooLong(),
  },
  {
    name: 'a record is repaired while a write that counted it is under way',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 2,
    nodes: 3,
    faults: ['bit-flip'],
    workloads: ['quorum'],
    shape: {
      ...FORGETFUL.shape,
      keys: Array.from({ length: 30 }, (_, i) => `key/${i + 10}`),
      thinkMs: 5,
      faultGapMs: 100,
      faultsAtOnce: 5,
      upkeep: { ...NO_UPKEEP, antiEntropyMs: 50, scrubMs: 2 },
    },
    // Only the delayed write itself brings the record to a second replica.
    peer: (peer, process) => {
      const second = missingTheThird(peer, process);
      return wrapPeer(peer, {
        apply: (call, slot) => void process.post(LATE_MS, () => second.apply(call, slot)),
        callRpc: async (kind, request, deadlineMs) =>
          kind === 'digests' && process.clock.monotonicMs() < ALONE_MS
            ? BUSY
            : peer.callRpc(kind, request, deadlineMs),
      });
    },
    node({ replica }) {
      Object.defineProperty(replica, 'corruptKeys', {
        get(this: LocalReplica) {
          const keys = Reflect.get(LocalReplica.prototype, 'corruptKeys', this);
          return keys.map((key) => ({ ...key, responsesExpireAtMs: 0 }));
        },
      });
    },
  },
];

/** Each write reaches the next node, but not the one after that. */
function missingTheThird(peer: Peer, { name }: SimProcess): Peer {
  const isNext = Number(peer.nodeId.slice(1)) === (Number(name.slice(1)) % 3) + 1;
  return wrapPeer(peer, {
    apply(call, slot) {
      if (call.source !== 'write' || isNext) peer.apply(call, slot);
    },
  });
}

/** Delays writes to the own replica so long that the other replica may have lost them by then. */
function countedTooLong(): Pick<KnownDefect, 'peer' | 'node' | 'replica'> {
  const applies = new WeakMap<Peer, Peer['apply']>();
  return {
    peer: missingTheThird,
    node({ replica }, process) {
      replica.peerMemory.changedAt = () => 0;
      const apply: Peer['apply'] = replica.apply.bind(replica);
      applies.set(replica, apply);
      replica.apply = (call, slot) => void process.post(SLOW_MS, () => apply(call, slot));
    },
    // Calls from other nodes are not delayed.
    replica: (replica) =>
      wrapPeer(replica, { apply: (call, slot) => applies.get(replica)?.(call, slot) }),
  };
}
