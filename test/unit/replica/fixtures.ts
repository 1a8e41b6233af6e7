// Builds records, calls and replicas for the tests of `LocalReplica`. Times named `atMs` count from
// the start of the virtual wall clock.

import { computeQueueBounds } from '../../../src/replica/commit/apply-queue.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { createInitialList } from '../../../src/core/members/member-list.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type {
  ApplyResponse,
  ApplyCall,
  ApplySource,
  PrepareResponse,
  PrepareCall,
  ReadResponse,
  ReadCall,
  ReplicaScan,
} from '../../../src/io/messages/peer.js';
import type { StoreOpener } from '../../../src/io/ports/store.js';
import { openLocalReplica, type LocalReplica } from '../../../src/replica/local-replica.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';
import type { SweepOptions } from '../../../src/replica/repair/sweep.js';
import type { LocalReplicaOptions } from '../../../src/replica/replica-options.js';
import { NO_OBSERVER } from '../../support/no-observer.js';

export const START_WALL_MS = 1_700_000_000_000;
export const MAX_DRIFT_MS = 500;
export const IDENTITY = { clusterId: 'c-1', clusterName: 'cities', nodeId: 'n1' };

/** The options of a sweep that neither pauses nor is aborted. */
export const PLAIN_SWEEP: SweepOptions = {
  isThrottled: false,
  signal: new AbortController().signal,
};

const ALL_PARTITIONS = new Uint8Array(32).fill(0xff);

export function bytes(text: string): Buffer {
  return Buffer.from(text, 'utf8');
}

/** Builds a plain record whose version has the time `atMs`. */
export function recordOf(key: Uint8Array, atMs: number, value = `value at ${atMs}`): Uint8Array {
  const version = { wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 1, writerLo: 1 };
  return encodeRecord(key, { version, tombstone: false, value: bytes(value) });
}

/** Builds a record as a Paxos round proposes it, with another writer id than {@link recordOf}. */
export function proposalOf(key: Uint8Array, atMs: number, leased = false): Uint8Array {
  const version = { wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 2, writerLo: 2 };
  const dedupTable = encodeDedupTable(ZERO_VERSION);
  const value = bytes(`proposal at ${atMs}`);
  return encodeRecord(key, { version, tombstone: false, value, dedupTable, leased });
}

/** The time of a record's version, in ms after the start of the virtual wall clock. */
export function stampedAt(record: Uint8Array): number {
  return versionOf(record).wallMs - START_WALL_MS;
}

export interface ApplyChoices {
  readonly source?: ApplySource;
  readonly horizon?: Uint8Array;
  readonly deadlineMs?: number;
  readonly placementVersion?: number;
}

export interface TestApply extends ApplyCall {
  /** The responses, in the order of their arrival. */
  readonly answers: ApplyResponse[];
}

export function applyCall(
  key: Uint8Array,
  record: Uint8Array,
  choices: ApplyChoices = {},
  onAnswer: (answer: ApplyResponse) => void = () => {},
): TestApply {
  const answers: ApplyResponse[] = [];
  return {
    key,
    keyHash: hashKey(key, false),
    record,
    source: choices.source ?? 'write',
    horizon: choices.horizon ?? NO_HORIZON,
    deadlineMs: choices.deadlineMs ?? Number.POSITIVE_INFINITY,
    placementVersion: choices.placementVersion ?? 1,
    traceparent: new Uint8Array(0),
    answers,
    onApplied(_slot, answer) {
      answers.push(answer);
      onAnswer(answer);
    },
  };
}

export interface TestRead extends ReadCall {
  readonly answers: ReadResponse[];
}

export function readCall(key: Uint8Array, choices: ApplyChoices = {}): TestRead {
  const answers: ReadResponse[] = [];
  return {
    key,
    keyHash: hashKey(key, false),
    deadlineMs: choices.deadlineMs ?? Number.POSITIVE_INFINITY,
    placementVersion: choices.placementVersion ?? 1,
    traceparent: new Uint8Array(0),
    answers,
    onRead(_slot, answer) {
      answers.push(answer);
    },
  };
}

export function scanOf(choices: Partial<ReplicaScan> = {}): ReplicaScan {
  return {
    gte: new Uint8Array(0),
    lt: new Uint8Array(0),
    reverse: false,
    limit: 100,
    maxBytes: 1_000_000,
    partitions: ALL_PARTITIONS,
    whole: ALL_PARTITIONS,
    asDigest: false,
    placementVersion: 1,
    ...choices,
  };
}

export interface TestReplica {
  readonly time: VirtualTime;
  readonly replica: LocalReplica;
}

/** The options of a replica that is the only member of its cluster. */
export function singleNodeOptions(nodeId = IDENTITY.nodeId) {
  return {
    identity: IDENTITY,
    firstList: createInitialList({
      members: [{ id: nodeId, address: '', zone: '' }],
      replication: 1,
    }),
    log: silentLog,
    meter: NO_OBSERVER.disk,
    maxDriftMs: MAX_DRIFT_MS,
    horizonLagMs: DEFAULT_TIMING.horizonLagMs,
    maxRequestMs: DEFAULT_TIMING.maxRequestMs,
    knows: KNOWN_FEATURES,
    quarantined: () => false,
    gossip: () => [],
    // No other node can confirm that this one is new.
    trustFolder: true,
    issueTrustToken: () => 'TOKEN',
    hasCopies: false,
    isAlone: false,
  } satisfies Partial<LocalReplicaOptions>;
}

/** Opens a replica on virtual time, and waits until its key index is loaded. */
export async function openTestReplica(
  opener: StoreOpener,
  choices: Partial<LocalReplicaOptions> = {},
  time = createVirtualTime(START_WALL_MS),
): Promise<TestReplica> {
  const replica = await openLocalReplica({
    ...singleNodeOptions(choices.identity?.nodeId),
    opener,
    clock: time.clock,
    timers: time.timers,
    random: seededRandom(1),
    // Property tests open thousands of replicas, whose caches would keep the garbage collector
    // busy.
    memory: { ...SMALL_MEMORY, recordBytes: 256 * 1024 },
    queueBounds: computeQueueBounds(choices.memory),
    ...choices,
  });
  await time.runReady();
  return { time, replica };
}

/** Applies one record and returns the answer. */
export async function applyOne(
  { replica, time }: TestReplica,
  key: Uint8Array,
  record: Uint8Array,
  choices: ApplyChoices = {},
): Promise<ApplyResponse | undefined> {
  const call = applyCall(key, record, choices);
  replica.apply(call, 0);
  await time.runReady();
  return call.answers[0];
}

/** Reads one key and returns the answer. */
export async function readOne(
  { replica, time }: TestReplica,
  key: Uint8Array,
  part: 'record' | 'header' = 'record',
  choices: ApplyChoices = {},
): Promise<ReadResponse | undefined> {
  const call = readCall(key, choices);
  replica.read(call, 0, part);
  await time.runReady();
  return call.answers[0];
}

/** Requests a promise and returns the answer. */
export async function prepareOne(
  { replica, time }: TestReplica,
  key: Uint8Array,
  ballot: Uint8Array,
  named: Partial<Pick<PrepareCall, 'above' | 'known'>> = {},
): Promise<PrepareResponse | undefined> {
  let given: PrepareResponse | undefined;
  const call = {
    key,
    keyHash: hashKey(key, false),
    ballot,
    above: new Uint8Array(0),
    known: new Uint8Array(0),
    ...named,
    deadlineMs: Number.POSITIVE_INFINITY,
    placementVersion: 1,
    traceparent: new Uint8Array(0),
    onPrepared(_slot: number, answer: PrepareResponse): void {
      given = answer;
    },
  };
  replica.prepare(call, 0);
  await time.runReady();
  return given;
}

/** Closes the replica without advancing virtual time. */
export async function closeReplica({ replica, time }: TestReplica): Promise<void> {
  const closed = replica.close();
  await time.runReady();
  await closed;
}
