import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { hash32 } from '../../../src/core/records/hash.js';
import {
  compareRecords,
  decodeRecord,
  encodeRecord,
  expiryOf,
  isIntact,
  isTombstone,
  versionOf,
} from '../../../src/core/records/record.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Linker, NodeResponse } from '../../../src/io/messages/link.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import { userKeyOf } from '../../../src/replica/store/layout.js';
import type { Defect } from './defect.js';
import type { FaultName } from '../world/faults.js';
import { CHANNEL_DEFECTS } from './channel-defects.js';
import { EARLIER_INCARNATION_DEFECTS } from './earlier-incarnation-defects.js';
import { HEDGE_DEFECTS } from './hedge-defects.js';
import { IDENTITY_DEFECTS } from './identity-defects.js';
import type { SimProcess } from '../world/process.js';
import { REPAIR_DEFECTS } from './repair-defects.js';
import { ROUND_DEFECTS } from './round-defects.js';
import type { Shape } from '../world/shape.js';
import type { WorkloadName } from '../clients/workload.js';
import {
  callLike,
  isRecordKey,
  nameOf,
  restamped,
  withAlteredApplyResponses,
  withoutClockBound,
  wrapBatch,
  wrapCoordinator,
  wrapLinker,
  wrapPeer,
  wrapStore,
} from './wrap.js';
import { PLACEMENT_DEFECTS } from './placement-defects.js';
import { STAGE_DEFECTS } from './stage-defects.js';
import { UPGRADE_DEFECTS } from '../world/upgrades.js';
import type { Law } from '../check/laws.js';

/** A planted defect, the kind of run that exposes it, and the laws that detect it. */
export interface KnownDefect extends Defect {
  /** At least one of these must be violated. */
  readonly laws: readonly Law[];
  /** Default: every fault. */
  readonly faults?: readonly FaultName[];
  /** Default: as the seed says. */
  readonly nodes?: number;
  /** Default: every workload. */
  readonly workloads?: readonly WorkloadName[];
  /** Overrides parts of the shape that the seed draws. */
  readonly shape?: Partial<Shape>;
  /** The seed that last showed the defect. The search begins there. Default: 1. */
  readonly shownBy?: number;
}

const APPLIED: ApplyResponse = { kind: 'applied' };

/** Three replicas under many faults, so that most seeds show a defect that needs a coincidence. */
const BUSY: Partial<Shape> = {
  replication: 3,
  keys: Array.from({ length: 12 }, (_, i) => `key/${i + 10}`),
  thinkMs: 40,
  faultGapMs: 150,
  faultsAtOnce: 3,
  faultLastsMs: [200, 1_000],
  upgrades: false,
};

export const DEFECTS: readonly KnownDefect[] = [
  {
    name: 'writes are not synced',
    laws: ['no-lost-writes', 'fresh-reads', 'equal-replicas'],
    shownBy: 2,
    faults: ['power'],
    store: (opener) =>
      wrapStore(opener, (store) => ({
        batch: () => {
          const batch = store.batch();
          return wrapBatch(batch, { commit: () => batch.commit({ sync: false }) });
        },
      })),
  },
  {
    name: 'a key that the index has displaced counts as new',
    laws: ['true-hash-trees', 'no-lost-writes', 'fresh-reads'],
    shape: { memory: { ...SMALL_MEMORY, indexBytes: 100, recordBytes: 256 } },
    node({ replica: { index } }) {
      index.mayHave = (key) => index.get(key) !== undefined;
    },
  },
  {
    name: 'the walk at a start replaces newer headers in the index',
    laws: ['true-hash-trees', 'no-lost-writes', 'fresh-reads'],
    faults: ['crash'],
    shape: {
      memory: SMALL_MEMORY,
      disk: { syncMs: 0.5, readMs: 0.05, walkMs: 500, openMs: 20 },
    },
    node({ replica: { index } }) {
      index.setIfUnknown = (key, record) => index.set(key, record);
    },
  },
  {
    name: 'a write is acknowledged before it is on disk',
    laws: ['no-lost-writes', 'fresh-reads'],
    store: (opener) =>
      wrapStore(opener, (store) => ({
        batch: () => {
          const batch = store.batch();
          return wrapBatch(batch, {
            commit: async (options) => {
              batch.commit(options).catch(() => {});
            },
          });
        },
      })),
  },
  {
    name: 'a failed sync is taken for a success',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 2,
    faults: ['disk-fail', 'crash'],
    store: (opener) =>
      wrapStore(opener, (store) => ({
        batch: () => {
          const batch = store.batch();
          return wrapBatch(batch, {
            commit: (options) => batch.commit(options).catch(() => {}),
          });
        },
      })),
  },
  {
    name: 'reads see what is not yet synced',
    laws: ['fresh-reads'],
    shownBy: 11,
    // With more nodes, other replicas would have the write too, and hide its loss.
    nodes: 1,
    faults: ['crash', 'power', 'disk-slow'],
    workloads: ['hot'],
    store: (opener, process) =>
      wrapStore(opener, (store) => {
        const ahead = new Map<string, Uint8Array>();
        return {
          get: async (key) => ahead.get(nameOf(key)) ?? (await store.get(key)),
          getMany: async (keys) => {
            const found = await store.getMany(keys);
            return found.map((value, i) => ahead.get(nameOf(keys[i] as Uint8Array)) ?? value);
          },
          batch: () => {
            const batch = store.batch();
            return wrapBatch(batch, {
              put: (key, value) => {
                if (isRecordKey(key)) ahead.set(nameOf(key), Uint8Array.from(value));
                batch.put(key, value);
              },
              // Delay the commit, so that reads see the value before it is on disk.
              commit: async (options) => {
                await new Promise<void>((resolve) => process.post(30, resolve));
                await batch.commit(options);
              },
            });
          },
        };
      }),
  },
  {
    name: 'reads skip the repair of replicas that lag',
    laws: ['fresh-reads'],
    shownBy: 33,
    nodes: 3,
    faults: ['drop'],
    workloads: ['quorum', 'quorum', 'ones'],
    shape: { ...BUSY, faultsAtOnce: 1, faultGapMs: 50, faultLastsMs: [400], thinkMs: 20 },
    peer: (peer) =>
      wrapPeer(peer, {
        apply: (call, slot) => {
          if (call.source === 'write') peer.apply(call, slot);
          else queueMicrotask(() => call.onApplied(slot, APPLIED));
        },
      }),
  },
  {
    name: 'a read is answered over a repair that failed',
    laws: ['fresh-reads'],
    nodes: 3,
    shape: { ...BUSY, thinkMs: 20, faultGapMs: 50 },
    faults: ['disk-full', 'disk-full', 'disk-full', 'pause', 'drop'],
    workloads: ['quorum'],
    peer: (peer) =>
      withAlteredApplyResponses(peer, (call, answer) =>
        call.source === 'copy' && isReplicaFailure(answer) ? APPLIED : answer,
      ),
  },
  {
    name: 'a failed replica is counted as an acknowledgement',
    laws: ['no-lost-writes', 'fresh-reads'],
    shownBy: 2,
    peer: (peer) =>
      withAlteredApplyResponses(peer, (_, answer) => (isReplicaFailure(answer) ? APPLIED : answer)),
  },
  {
    name: 'a replica takes a lower version over a higher one',
    laws: ['no-lost-writes', 'fresh-reads', 'equal-replicas'],
    store: (opener) =>
      wrapStore(opener, (store) => {
        const newest = new Map<string, Uint8Array>();
        let batches = 0;
        return {
          batch: () => {
            const batch = store.batch();
            batches++;
            return wrapBatch(batch, {
              put: (key, value) => {
                const before = newest.get(nameOf(key));
                newest.set(nameOf(key), Uint8Array.from(value));
                const older = isRecordKey(key) && before !== undefined && batches % 20 === 0;
                batch.put(key, older && compareRecords(before, value) < 0 ? before : value);
              },
            });
          },
        };
      }),
  },
  {
    name: 'expiry is taken as a version',
    laws: ['no-lost-writes', 'fresh-reads', 'equal-replicas', 'expiry'],
    workloads: ['expiring'],
    store: (opener) =>
      wrapStore(opener, (store) => {
        const newest = new Map<string, Uint8Array>();
        return {
          batch: () => {
            const batch = store.batch();
            return wrapBatch(batch, {
              put: (key, value) => {
                const before = newest.get(nameOf(key));
                const loses =
                  isRecordKey(key) && before !== undefined && endOf(value) < endOf(before);
                const kept = loses ? before : Uint8Array.from(value);
                newest.set(nameOf(key), kept);
                batch.put(key, kept);
              },
            });
          },
        };
      }),
  },
  {
    name: 'what has expired is served',
    laws: ['expiry'],
    workloads: ['expiring'],
    coordinator: (coordinator) => {
      const alive = new Map<string, Uint8Array>();
      return wrapCoordinator(coordinator, (operation) => ({
        onResponse: (answer) => {
          const { record } = answer;
          const name = nameOf(operation.key);
          const before = alive.get(name);
          if (record !== undefined && !isTombstone(record)) alive.set(name, record);
          const expired = record !== undefined && before !== undefined && isTombstone(record);
          operation.onResponse(
            expired && sameVersion(before, record) ? { ...answer, record: before } : answer,
          );
        },
      }));
    },
  },
  {
    name: 'a retry begins its time to live anew',
    laws: ['equal-replicas', 'expiry'],
    shownBy: 3,
    workloads: ['expiring'],
    linker(linker) {
      const sent = new Set<string>();
      return wrapLinker(linker, (call, link) => {
        const fields = call.kind === 'put' ? decodeRecord(call.record) : undefined;
        if (fields?.expiresAtMs === undefined) {
          link.send(call);
          return;
        }
        const name = `${nameOf(call.key)} ${formatVersion(fields.version)}`;
        const again = { ...fields, expiresAtMs: fields.expiresAtMs + 100 };
        link.send(
          sent.has(name) ? callLike(call, { record: encodeRecord(call.key, again) }) : call,
        );
        sent.add(name);
      });
    },
  },
  {
    name: 'the bound of the clock is lost in a restart',
    shownBy: 2,
    laws: ['unique-versions'],
    nodes: 3,
    shape: { ...BUSY, thinkMs: 10, faultGapMs: 50, faultLastsMs: [50], skewMs: 200 },
    faults: ['crash', 'power', 'jump', 'skew'],
    workloads: ['unstamped'],
    store: withoutClockBound,
  },
  {
    name: 'ties are broken differently on each node',
    shownBy: 3,
    laws: ['equal-replicas'],
    nodes: 3,
    faults: ['delay'],
    workloads: ['quorum'],
    shape: { ...BUSY, thinkMs: 20 },
    linker: cloneWriters,
    store: (opener, { name }) =>
      wrapStore(opener, (store) => {
        const first = new Map<string, Uint8Array>();
        return {
          batch: () => {
            const batch = store.batch();
            return wrapBatch(batch, {
              put: (key, value) => {
                const held = first.get(nameOf(key));
                const tie = held !== undefined && isRecordKey(key) && sameVersion(held, value);
                const kept = tie && name === 'n1' ? held : value;
                first.set(nameOf(key), Uint8Array.from(kept));
                batch.put(key, kept);
              },
            });
          },
        };
      }),
  },
  {
    name: 'a retry is stamped anew',
    laws: ['retries-apply-once'],
    shownBy: 2,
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
        if (before === 0) {
          link.send(call);
          return;
        }
        const later = { ...version, logical: version.logical + before };
        link.send(callLike(call, { record: restamped(call.key, call.record, later) }));
      });
    },
  },
  {
    name: 'a write is stamped anew while an earlier attempt is open',
    laws: ['retries-apply-once'],
    linker(linker, process: SimProcess) {
      const sent = new Set<string>();
      return wrapLinker(linker, (call, link) => {
        const name = nameOf(call.key);
        if (call.kind !== 'put' || sent.has(name)) {
          sent.delete(name);
          link.send(call);
          return;
        }
        sent.add(name);
        link.send(callLike(call, { onResponse: () => {} }));
        process.post(1, () => call.onResponse(refusal('CLOCK_DRIFT')));
      });
    },
  },
  {
    name: 'an unreadable record is taken for absent, and overwritten',
    laws: ['no-lost-writes', 'fresh-reads', 'genuine-reads', 'equal-replicas'],
    shownBy: 231,
    nodes: 3,
    workloads: ['late', 'levels'],
    shape: { ...BUSY, faultGapMs: 50 },
    faults: ['bit-flip'],
    store: (opener) =>
      wrapStore(opener, (store) => ({
        get: async (key) => readable(key, await store.get(key)),
        getMany: async (keys) => {
          const found = await store.getMany(keys);
          return found.map((value, i) => readable(keys[i] as Uint8Array, value));
        },
      })),
  },
  {
    name: 'a write past its deadline is answered as if it had not happened',
    laws: ['failures-have-no-effect'],
    shownBy: 28,
    // The deadline is moved forward. At the real one, the client has already given up, and reports
    // an unknown outcome.
    coordinator: (coordinator) =>
      wrapCoordinator(coordinator, (operation) => ({
        deadlineMs: operation.deadlineMs - 100,
        onResponse: (answer) =>
          operation.onResponse(
            answer.code === 'TIMED_OUT' ? { ...answer, outcome: 'none' } : answer,
          ),
      })),
  },
  {
    name: 'a replica refuses as late what it then applies',
    laws: ['failures-have-no-effect'],
    // The outcome is `none` only once all replicas have refused, and a write at ONE waits for that.
    nodes: 2,
    shape: { ...BUSY, replication: 2 },
    workloads: ['ones', 'ones', 'quorum'],
    faults: ['disk-full'],
    replica: (replica) => {
      let calls = 0;
      return withAlteredApplyResponses(replica, (_, answer) => {
        const late: ReplicaFailure = { kind: 'refused', code: 'TIMED_OUT', message: 'late' };
        return calls++ % 2 === 0 ? late : answer;
      });
    },
    peer: (peer) =>
      withAlteredApplyResponses(peer, (_, answer) =>
        answer.kind === 'failed' ? asRefused(answer) : answer,
      ),
  },
  {
    name: 'QUORUM reads ask one replica',
    laws: ['fresh-reads'],
    shownBy: 2,
    coordinator: (coordinator) =>
      wrapCoordinator(coordinator, ({ kind }) =>
        kind === 'get' ? { options: { level: 'ONE' } } : {},
      ),
  },
  {
    name: 'QUORUM writes wait for one replica',
    laws: ['no-lost-writes', 'fresh-reads'],
    coordinator: (coordinator) =>
      wrapCoordinator(coordinator, ({ kind }) =>
        kind === 'put' ? { options: { level: 'ONE' } } : {},
      ),
  },
  {
    name: 'scans ask one replica of each partition',
    laws: ['fresh-reads'],
    shownBy: 5,
    workloads: ['scans', 'deletes', 'batches'],
    coordinator: (coordinator) => ({
      ...wrapCoordinator(coordinator, () => ({})),
      page: (request, deadlineMs, signal) =>
        coordinator.page({ ...request, level: 'ONE' }, deadlineMs, signal),
    }),
  },
  {
    name: 'minVersion is not passed on',
    laws: ['fresh-reads'],
    shownBy: 6,
    workloads: ['sessions'],
    linker: (linker) =>
      wrapLinker(linker, (call, link) =>
        link.send(
          call.kind === 'get'
            ? callLike(call, { options: { minVersion: new Uint8Array(0) } })
            : call,
        ),
      ),
  },
  ...REPAIR_DEFECTS,
  ...EARLIER_INCARNATION_DEFECTS,
  ...IDENTITY_DEFECTS,
  ...STAGE_DEFECTS,
  ...PLACEMENT_DEFECTS,
  ...UPGRADE_DEFECTS,
  ...ROUND_DEFECTS,
  ...HEDGE_DEFECTS,
  ...CHANNEL_DEFECTS,
];

/** Hides a corrupt record. Returns intact records and other entries unchanged. */
function readable(key: Uint8Array, value: Uint8Array | undefined): Uint8Array | undefined {
  if (value === undefined || !isRecordKey(key)) return value;
  return isIntact(hash32(userKeyOf(key)), value) ? value : undefined;
}

/** Makes equal versions common: all SDKs get one writer id, and a clock that ticks every 100 ms. */
export function cloneWriters(linker: Linker): Linker {
  return wrapLinker(linker, (call, link) => {
    if (call.kind !== 'put') {
      link.send(call);
      return;
    }
    const { wallMs } = versionOf(call.record);
    const shared = { wallMs: wallMs - (wallMs % 100), logical: 0, writerHi: 1, writerLo: 1 };
    link.send(callLike(call, { record: restamped(call.key, call.record, shared) }));
  });
}

/** The record's expiry time if it has one, and otherwise the wall time of its version. */
function endOf(record: Uint8Array): number {
  return expiryOf(record) ?? versionOf(record).wallMs;
}

function sameVersion(a: Uint8Array, b: Uint8Array): boolean {
  return JSON.stringify(versionOf(a)) === JSON.stringify(versionOf(b));
}

function asRefused(failure: ReplicaFailure): ReplicaFailure {
  return { ...failure, kind: 'refused' };
}

function refusal(code: NodeResponse['code']): NodeResponse {
  return {
    code,
    outcome: 'none',
    message: 'refused on purpose',
    record: undefined,
    shadowingHeader: undefined,
    receipt: undefined,
  };
}
