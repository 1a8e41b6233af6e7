// Converts common values between their protobuf messages and the internal types: consistency
// levels, versions, receipts (reports of how a request was executed), members, and the welcome (a
// node's handshake response). The `require*` functions throw INVALID_ARGUMENT with the name of the
// invalid field.

import { toHex, NO_BYTES } from '../../core/bytes.js';
import {
  CONSISTENCY_LEVELS,
  DEFAULT_CONSISTENCY,
  type Consistency,
} from '../../core/quorums/consistency.js';
import { invalidArgument } from '../../core/errors.js';
import type { Receipt, ReplicaOutcome } from '../../core/quorums/receipt.js';
import {
  MAX_LOGICAL,
  MAX_WALL_MS,
  readU32,
  writeU32,
  type Version,
} from '../../core/records/version.js';
import type { Welcome } from '../../io/messages/link.js';
import { hexToWire, v1, PROTOCOLS } from './messages.js';

/** The size of a writer id, the random part of a version that makes it unique. */
const WRITER_BYTES = 8;

/**
 * Consistency levels, indexed by their number on the wire. 0 means unset, which is the default
 * level.
 */
const LEVEL_BY_NUMBER: readonly Consistency[] = [DEFAULT_CONSISTENCY, ...CONSISTENCY_LEVELS];

const NUMBER_BY_LEVEL: Readonly<Record<Consistency, v1.Consistency>> = { ...v1.Consistency };

export function consistencyToWire(level: Consistency): v1.Consistency {
  return NUMBER_BY_LEVEL[level];
}

/** Throws INVALID_ARGUMENT if the number is not a level. */
export function requireConsistency(number: number): Consistency {
  const level = LEVEL_BY_NUMBER[number];
  if (level !== undefined) return level;
  throw invalidArgument(
    'consistency',
    `${number} is not a consistency level; valid levels are 1 to ${CONSISTENCY_LEVELS.length} (${CONSISTENCY_LEVELS.join(', ')})`,
  );
}

export function requireAtMost(number: number, limit: number, field: string): void {
  if (number > limit) throw invalidArgument(field, `${number}, the limit is ${limit}`);
}

/** Requires a number from 1 to `max`, inclusive. */
export function requireOneToMax(number: number, max: number, field: string): void {
  if (number < 1 || number > max) throw invalidArgument(field, `${number}, it must be 1 to ${max}`);
}

/** Requires the field to be empty or exactly `length` bytes long. */
export function requireLength(bytes: Uint8Array, length: number, field: string): Uint8Array {
  if (bytes.length === 0 || bytes.length === length) return bytes;
  throw invalidArgument(field, `${bytes.length} bytes, it must be ${length} or empty`);
}

export function versionToWire(version: Version): v1.Version.$Properties {
  const writer = new Uint8Array(WRITER_BYTES);
  writeU32(writer, 0, version.writerHi);
  writeU32(writer, 4, version.writerLo);
  return { wallMs: version.wallMs, logical: version.logical, writer };
}

/** Throws INVALID_ARGUMENT, naming the part of `field` that is out of range. */
export function versionFromWire(version: v1.Version.$Properties, field: string): Version {
  const wallMs = version.wallMs ?? 0;
  const logical = version.logical ?? 0;
  const writer = version.writer;
  requireAtMost(wallMs, MAX_WALL_MS, `${field}.wall_ms`);
  requireAtMost(logical, MAX_LOGICAL, `${field}.logical`);
  if (writer?.length !== WRITER_BYTES) {
    throw invalidArgument(
      `${field}.writer`,
      `${writer?.length ?? 0} bytes, it must be ${WRITER_BYTES}`,
    );
  }
  return { wallMs, logical, writerHi: readU32(writer, 0), writerLo: readU32(writer, 4) };
}

export function receiptToWire(receipt: Receipt): v1.Receipt.$Properties {
  const replicas = receipt.replicas.map((replica) => ({
    ...replica,
    version: versionOrNull(replica.version),
  }));
  return { ...receipt, replicas, shadowedBy: versionOrNull(receipt.shadowedBy) };
}

/** Returns null for an absent version, because protobuf encoders omit null fields. */
export const versionOrNull = (version?: Version) => (version ? versionToWire(version) : null);
export const receiptOrNull = (receipt?: Receipt) => (receipt ? receiptToWire(receipt) : null);

/** Throws INVALID_ARGUMENT if the receipt is malformed. */
export function receiptFromWire(receipt: v1.Receipt.$Properties): Receipt {
  return {
    coordinator: receipt.coordinator ?? '',
    needed: receipt.needed ?? 0,
    answered: receipt.answered ?? 0,
    replicas: (receipt.replicas ?? []).map((replica, index) => {
      const field = `receipt.replicas[${index}]`;
      return {
        node: replica.node ?? '',
        result: (replica.result ?? '') as ReplicaOutcome['result'],
        ...(replica.version && { version: versionFromWire(replica.version, `${field}.version`) }),
        ...(replica.reason ? { reason: replica.reason } : {}),
      };
    }),
    ...(receipt.shadowedBy
      ? { shadowedBy: versionFromWire(receipt.shadowedBy, 'receipt.shadowed_by') }
      : {}),
  };
}

/** `release` is the node's package version. `PROTOCOLS` adds the supported protocol versions. */
export function welcomeToWire(welcome: Welcome, release: string): v1.Welcome.$Properties {
  return { ...welcome, ...PROTOCOLS, clusterIdentity: hexToWire(welcome.clusterIdentity), release };
}

/**
 * `knows` lists the features that the node supports, and `needs` those that it requires of other
 * nodes. A `quarantined` node coordinates no writes, because its clock is wrong.
 */
export function welcomeFromWire(welcome: v1.Welcome.$Properties): Welcome {
  return {
    nodeId: welcome.nodeId ?? '',
    clusterName: welcome.clusterName ?? '',
    clusterId: welcome.clusterId ?? '',
    members: membersFromWire(welcome.members ?? []),
    replicationFactor: welcome.replicationFactor ?? 0,
    placementVersion: welcome.placementVersion ?? 0,
    wallMs: welcome.wallMs ?? 0,
    quarantined: welcome.quarantined ?? false,
    maxDriftMs: welcome.maxDriftMs ?? 0,
    maxKeyBytes: welcome.maxKeyBytes ?? 0,
    maxValueBytes: welcome.maxValueBytes ?? 0,
    knows: welcome.knows ?? [],
    ...(welcome.development && { development: true }),
    ...(welcome.needs?.length ? { needs: welcome.needs } : {}),
    ...clusterIdentityFromWire(welcome.clusterIdentity ?? NO_BYTES),
  };
}

/**
 * Returns an object to spread: it has the cluster's random id in hex, or is empty if none was sent.
 */
export function clusterIdentityFromWire(bytes: Uint8Array): { readonly clusterIdentity?: string } {
  return bytes.length === 0 ? {} : { clusterIdentity: toHex(bytes) };
}

export function membersFromWire(members: readonly v1.Member.$Properties[]): Welcome['members'] {
  return members.map((member) => ({
    id: member.id ?? '',
    address: member.address ?? '',
    zone: member.zone ?? '',
    // If `seat` is set, replica placement hashes it instead of the id.
    ...(member.seat ? { seat: member.seat } : {}),
  }));
}
