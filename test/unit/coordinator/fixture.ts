// Builds a coordinator in virtual time, and the records and operations that tests give it.

import type { IncarnationChanges } from '../../../src/coordinator/peers/incarnations.js';
import { seededRandom } from '../../support/seeded-random.js';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import type { InFlightBounds } from '../../../src/coordinator/in-flight.js';
import type { Operation } from '../../../src/coordinator/request.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { PARTITIONS, type Placement } from '../../../src/core/cluster/placement.js';
import { encodeRecord, type RecordFields } from '../../../src/core/records/record.js';
import type { Version } from '../../../src/core/records/version.js';
import {
  type CallKind,
  type NodeResponse,
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
} from '../../../src/io/messages/link.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';
import { idleNodeOptions } from './idle-node.js';

export const START_MS = 1_700_000_000_000;
export const NO_BYTES = new Uint8Array(0);

export function bytes(text: string): Uint8Array {
  return Buffer.from(text, 'utf8');
}

/** The version `atMs` after the start of virtual time. */
export function versionAt(atMs: number, writer = 1): Version {
  return { wallMs: START_MS + atMs, logical: 0, writerHi: 0, writerLo: writer };
}

export function recordAt(
  key: string,
  value: string,
  atMs: number,
  fields: Partial<RecordFields> = {},
): Uint8Array {
  return encodeRecord(bytes(key), {
    version: versionAt(atMs),
    tombstone: false,
    value: bytes(value),
    ...fields,
  });
}

/** Returns a placement in which `listOf` gives the preference list of each partition. */
export function placementOf(
  nodes: readonly { readonly id: string; readonly zone: string }[],
  listOf: (partition: number) => readonly number[],
): Placement {
  const preference = Array.from({ length: PARTITIONS }, (_, partition) => listOf(partition));
  return {
    version: 1,
    members: nodes.map(({ id, zone }) => ({ id, zone, address: `${id}:1` })),
    replicas: preference[0]?.length ?? 0,
    preference,
  };
}

/** A coordinator, its virtual time, and what it has reported to the rest of its node. */
export interface World {
  readonly time: VirtualTime;
  readonly coordinator: NodeCoordinator;
  /** The hints that were stored, in order. `n2 k` means that n2 has missed a write to the key k. */
  readonly hinted: string[];
  /** The versions that the coordinator has passed to the node's clock. */
  readonly observed: Version[];
  /** Nodes that answered while they were suspected or believed dead. */
  readonly alive: string[];
  quarantined: boolean;
}

export interface WorldOptions {
  readonly placement: Placement;
  readonly self?: string;
  readonly clusterId?: string;
  readonly peerOf: (nodeId: string) => Peer;
  readonly time?: VirtualTime;
  readonly inFlight?: InFlightBounds;
  readonly incarnations?: IncarnationChanges;
  readonly stamp?: () => Promise<Version>;
  readonly observe?: (version: Version) => void;
}

export function createWorld(options: WorldOptions): World {
  const time = options.time ?? createVirtualTime(START_MS);
  const hinted: string[] = [];
  const observed: Version[] = [];
  const alive: string[] = [];
  const world: World = {
    time,
    hinted,
    observed,
    alive,
    quarantined: false,
    coordinator: new NodeCoordinator({
      ...idleNodeOptions(time.clock),
      nodeId: options.self ?? 'n1',
      clusterId: options.clusterId ?? 'test',
      placement: () => options.placement,
      peerOf: options.peerOf,
      clock: time.clock,
      timers: time.timers,
      random: seededRandom(1),
      limits: DEFAULT_LIMITS,
      maxDriftMs: 500,
      stamp: options.stamp ?? (() => Promise.resolve(versionAt(time.clock.monotonicMs()))),
      observe: options.observe ?? ((version) => observed.push(version)),
      isQuarantined: () => world.quarantined,
      keepHint: (nodeId, key) => hinted.push(`${nodeId} ${Buffer.from(key).toString('utf8')}`),
      onAlive: (nodeId) => alive.push(nodeId),
      ...(options.inFlight === undefined ? {} : { inFlight: options.inFlight }),
      ...(options.incarnations === undefined ? {} : { incarnations: options.incarnations }),
    }),
  };
  return world;
}

/** How an operation differs from the default, which is at QUORUM and has a deadline of 1,000 ms. */
export interface OperationInput extends Partial<CallOptions> {
  readonly deadlineMs?: number;
  readonly fresh?: boolean;
}

/** An operation that collects its responses. A correct coordinator gives exactly one. */
export interface TestOperation extends Operation {
  readonly answers: NodeResponse[];
}

export function getOf(key: string, input: OperationInput = {}): TestOperation {
  return operationOf('get', bytes(key), NO_BYTES, input);
}

export function putOf(key: string, record: Uint8Array, input: OperationInput = {}): TestOperation {
  return operationOf('put', bytes(key), record, input);
}

export function operationOf(
  kind: CallKind,
  key: Uint8Array,
  record: Uint8Array,
  input: OperationInput = {},
): TestOperation {
  const answers: NodeResponse[] = [];
  const { deadlineMs = 1_000, fresh = false, ...overrides } = input;
  const options = { ...DEFAULT_CALL_OPTIONS, level: 'QUORUM' as const, ...overrides };
  return {
    kind,
    key,
    record,
    options,
    deadlineMs,
    fresh,
    answers,
    onResponse: (answer) => {
      answers.push(answer);
    },
  };
}
