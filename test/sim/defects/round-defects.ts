import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { decodeRecord, versionOf } from '../../../src/core/records/record.js';
import type { Version } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import type {
  ApplyResponse,
  ApplyCall,
  Peer,
  PrepareResponse,
  PrepareCall,
} from '../../../src/io/messages/peer.js';
import { ALL_PROMISES } from '../../../src/replica/store/layout.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { answeredIn } from '../../unit/core/answered-in.js';
import type { KnownDefect } from './defects.js';
import type { SimProcess } from '../world/process.js';
import type { Shape } from '../world/shape.js';
import {
  callLike,
  nameOf,
  restamped,
  withAlteredApplyResponses,
  termsOf,
  withoutClockBound,
  wrapBatch,
  wrapCoordinator,
  wrapLinker,
  wrapPeer,
  wrapStore,
} from './wrap.js';

const APPLIED: ApplyResponse = { kind: 'applied' };

const SLOW_MS = 100;

const ELSEWHERE: NodeResponse = {
  code: 'UNAVAILABLE',
  outcome: 'none',
  message: 'another node is to be asked',
  record: undefined,
  shadowingHeader: undefined,
  receipt: undefined,
};

/** Many rounds on few keys, on a network that is slow enough for the rounds to overlap. */
const CROWDED: Partial<Shape> = {
  thinkMs: 20,
  roundKeys: ['lin/0', 'mix/0'],
  tempo: { delayMs: 5, grainMs: 1, tailChance: 0.1 },
};

/** Records the answers of a coordinator's own replica, so that a defect can count them twice. */
class OwnAnswers<Answer> {
  readonly #answers = new WeakMap<object, Answer>();
  readonly #waiting = new WeakMap<object, ((answer: Answer) => void)[]>();

  answered(call: object, answer: Answer): void {
    this.#answers.set(call, answer);
    for (const hear of this.#waiting.get(call) ?? []) hear(answer);
  }

  again(call: object, hear: (answer: Answer) => void): void {
    const answer = this.#answers.get(call);
    if (answer !== undefined) queueMicrotask(() => hear(answer));
    else this.#waiting.set(call, [...(this.#waiting.get(call) ?? []), hear]);
  }
}

/** With message loss as well, so that rounds are abandoned after reaching one replica. */
const LOSSY: Pick<KnownDefect, 'nodes' | 'faults' | 'shape'> = {
  nodes: 3,
  faults: ['drop'],
  shape: {
    ...CROWDED,
    thinkMs: 10,
    tempo: { delayMs: 1, grainMs: 0.1, tailChance: 0.1 },
    faultGapMs: 100,
    faultsAtOnce: 1,
    faultLastsMs: [1_000],
  },
};

/** Defects in Paxos rounds. */
export const ROUND_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'what wrong clocks have stamped hides what is written later',
    laws: ['writable-after-skew'],
    nodes: 3,
    faults: ['jump-together'],
    linker: (linker) =>
      wrapLinker(linker, (call, link) => link.send(callLike(call, { fresh: false }))),
  },
  {
    name: 'a promise is not on disk',
    laws: ['linearizable'],
    shownBy: 191,
    nodes: 3,
    // A node must restart between the prepare and the accept of one round, so it must be quick.
    faults: ['quick-crash'],
    workloads: ['linear'],
    shape: {
      ...CROWDED,
      clients: 4,
      thinkMs: 5,
      tempo: { delayMs: 1, grainMs: 0, tailChance: 0, maxBackoffMs: 3 },
      disk: { syncMs: 0.5, readMs: 0.05, walkMs: 0.2, openMs: 5 },
      faultGapMs: 20,
      faultLastsMs: [1],
    },
    peer: (peer, process) => withSlowAccepts(peer, process, 0.7, SLOW_MS),
    store: (opener) =>
      wrapStore(opener, (store) => ({
        batch: () => {
          const batch = store.batch();
          return wrapBatch(batch, {
            put: (key, value) => {
              if (key[0] !== ALL_PROMISES.gte[0]) batch.put(key, value);
            },
          });
        },
      })),
  },
  {
    name: 'a wrapper drops the guard of an accept',
    laws: ['linearizable'],
    workloads: ['linear'],
    ...LOSSY,
    peer: (peer) =>
      wrapPeer(peer, {
        apply: (call, slot) => {
          const onApplied = (_: number, answer: ApplyResponse): void =>
            call.onApplied(slot, answer);
          peer.apply({ ...termsOf(call), guard: undefined, onApplied }, slot);
        },
      }),
  },
  {
    name: 'a replica promises every ballot and keeps to none',
    shownBy: 32,
    laws: ['linearizable'],
    workloads: ['linear'],
    shape: CROWDED,
    node({ replica: { promises } }) {
      promises.prepare = (call, holds, horizon) =>
        new PromisedBallots(false).prepare(call, holds, horizon);
    },
  },
  {
    name: 'a replica says that it holds what a coordinator knows, whatever it holds',
    laws: ['linearizable'],
    shownBy: 10,
    workloads: ['linear'],
    shape: CROWDED,
    node({ replica }) {
      const prepare = replica.prepare.bind(replica);
      replica.prepare = (call, slot) => {
        const onPrepared = (_: number, answer: PrepareResponse): void => {
          const agrees = answer.kind === 'promised' && call.known.length > 0;
          call.onPrepared(slot, agrees ? { kind: 'promised', header: call.known } : answer);
        };
        prepare(Object.create(call, { onPrepared: { value: onPrepared } }) as PrepareCall, slot);
      };
    },
  },
  {
    name: 'what is below a promise is applied, unless a round proposes it',
    laws: ['linearizable'],
    shownBy: 9,
    workloads: ['mixed'],
    shape: CROWDED,
    node({ replica: { promises } }) {
      const judge = promises.checkWrite.bind(promises);
      promises.checkWrite = (call, holds) =>
        call.source === 'accept' ? judge(call, holds) : undefined;
    },
  },
  {
    name: 'a LINEARIZABLE read does not write back what it answers',
    laws: ['linearizable'],
    shownBy: 25,
    workloads: ['linear'],
    ...LOSSY,
    peer: (peer) => withoutApplying(peer, ({ source }) => source === 'copy'),
    coordinator: (coordinator) =>
      wrapCoordinator(coordinator, ({ kind, options: { level } }) =>
        kind === 'get' && level === 'LINEARIZABLE' ? { options: { level: 'QUORUM' } } : {},
      ),
  },
  {
    name: 'a read takes a newer record of a round for what it has found',
    laws: ['monotonic-reads'],
    shownBy: 85,
    workloads: ['linear', 'mixed', 'observers'],
    ...LOSSY,
    peer: (peer) =>
      withAlteredApplyResponses(peer, ({ source }, answer) =>
        source === 'copy' && answer.kind === 'kept' ? APPLIED : answer,
      ),
  },
  {
    name: 'a lost compare-and-set does not write back what it found',
    laws: ['linearizable'],
    shownBy: 2,
    workloads: ['linear'],
    ...LOSSY,
    peer: (peer) => withoutApplying(peer, ({ record }) => lastResult(record) === RESULT_CODES.lost),
    node({ replica }) {
      const apply = replica.apply.bind(replica);
      replica.apply = (call, slot) => {
        if (lastResult(call.record) === RESULT_CODES.lost) {
          queueMicrotask(() => call.onApplied(slot, APPLIED));
        } else apply(call, slot);
      };
    },
  },
  {
    name: 'ballots are used again',
    laws: ['linearizable'],
    shownBy: 198,
    workloads: ['linear'],
    shape: CROWDED,
    node({ replica }) {
      const stamp = replica.stamp.bind(replica);
      replica.stamp = async () => coarsen(await stamp());
    },
  },
  {
    // The node keeps its writer id, and its clock restarts below what it has issued. Reusing a
    // prepared ballot is harmless, because replicas promise only higher ones. But a leased ballot
    // needs no prepare, and is still promised to that writer.
    name: 'ballots are used again after a restart',
    laws: ['linearizable'],
    shownBy: 41,
    nodes: 3,
    faults: ['quick-crash'],
    workloads: ['linear'],
    shape: {
      ...CROWDED,
      roundKeys: ['lin/0'],
      clients: 4,
      thinkMs: 5,
      tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0, maxBackoffMs: 3 },
      disk: { syncMs: 0.5, readMs: 0.05, walkMs: 0.2, openMs: 1 },
      skewMs: 0,
      faultGapMs: 60,
      faultsAtOnce: 1,
      faultLastsMs: [1],
    },
    // All requests go to one node, so no other coordinator supersedes its proposals.
    linker: (linker, process) =>
      wrapLinker(linker, (call, link) => {
        if (link.welcome?.nodeId === 'n1') link.send(call);
        else process.post(1, () => call.onResponse(ELSEWHERE));
      }),
    peer: (peer, process) => withSlowAccepts(peer, process, 1, SLOW_MS / 4),
    store: withoutClockBound,
    node({ replica }, process) {
      const { clock, host } = process;
      clock.setSkew(-process.random.fraction() * SLOW_MS);
      process.post(SLOW_MS / 2, () => clock.setSkew(0));
      const stamp = replica.stamp.bind(replica);
      replica.stamp = async () => ({ ...(await stamp()), writerHi: 0, writerLo: host });
    },
  },
  {
    name: 'a replica counts twice',
    laws: ['linearizable'],
    nodes: 3,
    workloads: ['linear'],
    shape: CROWDED,
    ...countedTwice(),
  },
  {
    name: 'the id of a request is forgotten with its first attempt',
    laws: ['linearizable'],
    shownBy: 7,
    workloads: ['linear'],
    shape: CROWDED,
    linker(linker) {
      const sent = new Map<string, number>();
      return wrapLinker(linker, (call, link) => {
        if (call.kind !== 'put') {
          link.send(call);
          return;
        }
        const version = versionOf(call.record);
        const name = `${nameOf(call.key)} ${version.wallMs} ${version.logical}`;
        const before = sent.get(name) ?? 0;
        sent.set(name, before + 1);
        const later = { ...version, logical: version.logical + before };
        link.send(callLike(call, { record: restamped(call.key, call.record, later) }));
      });
    },
  },
];

/**
 * Makes a coordinator count its own replica's response as the response of every other replica too.
 */
function countedTwice(): Pick<KnownDefect, 'node' | 'peer'> {
  const promised = new OwnAnswers<PrepareResponse>();
  const accepted = new OwnAnswers<ApplyResponse>();
  return {
    node({ replica }) {
      const prepare = replica.prepare.bind(replica);
      replica.prepare = (call, slot) => {
        const onPrepared = (_: number, answer: PrepareResponse): void => {
          promised.answered(call, answer);
          call.onPrepared(slot, answer);
        };
        prepare(Object.create(call, { onPrepared: { value: onPrepared } }) as PrepareCall, 0);
      };
      const itself = wrapPeer(replica, { apply: replica.apply.bind(replica) });
      const told = withAlteredApplyResponses(itself, (call, answer) => {
        accepted.answered(call, answer);
        return answer;
      });
      replica.apply = (call, slot) => told.apply(call, slot);
    },
    peer: (peer) => {
      return wrapPeer(peer, {
        prepare: (call, slot) => promised.again(call, (answer) => call.onPrepared(slot, answer)),
        apply: (call, slot) => {
          if (call.source !== 'accept') {
            peer.apply(call, slot);
            return;
          }
          peer.apply({ ...termsOf(call), onApplied: () => {} }, slot);
          accepted.again(call, (answer) => call.onApplied(slot, answer));
        },
      });
    },
  };
}

/** Delays accepts, so that a node can restart between the two phases of a round. */
function withSlowAccepts(peer: Peer, process: SimProcess, chance: number, slowMs: number): Peer {
  return wrapPeer(peer, {
    apply: (call, slot) => {
      const isSlow = call.source === 'accept' && process.random.fraction() < chance;
      if (isSlow) process.post(process.random.fraction() * slowMs, () => peer.apply(call, slot));
      else peer.apply(call, slot);
    },
  });
}

/** Acknowledges the calls that `isLost` selects, without carrying them out. */
function withoutApplying(peer: Peer, isLost: (call: ApplyCall) => boolean): Peer {
  return wrapPeer(peer, {
    apply: (call, slot) => {
      if (isLost(call)) queueMicrotask(() => call.onApplied(slot, APPLIED));
      else peer.apply(call, slot);
    },
  });
}

/** The result code of the last request in the record's deduplication table. */
function lastResult(record: Uint8Array): number | undefined {
  const dedupTable = decodeRecord(record)?.dedupTable;
  return dedupTable === undefined ? undefined : answeredIn(dedupTable).at(-1)?.result;
}

/** Rounds the version up to 32 ms and drops its writer id, so that ballots collide. */
function coarsen(version: Version): Version {
  return { wallMs: Math.ceil(version.wallMs / 32) * 32, logical: 0, writerHi: 0, writerLo: 0 };
}
