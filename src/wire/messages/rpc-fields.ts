// Validates and converts the fields of messages between nodes. Each `require*` function returns the
// valid value, or throws INVALID_ARGUMENT with the field's name.

import { toHex, NO_BYTES } from '../../core/bytes.js';
import { INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import { invalidArgument } from '../../core/errors.js';
import type { MemberStatus, GossipUpdate } from '../../core/cluster/membership.js';
import { PARTITION_SET_BYTES, type PartitionSet } from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import type { Incarnations } from '../../io/messages/peer.js';
import type { CommitProgress } from '../../io/messages/peer-rpcs.js';
import type { v1 } from './messages.js';
import type { Features } from '../../core/cluster/features.js';
import { requireAtMost } from './codec.js';

/** The length of the random id that a node generates each time it starts. */
export const START_BYTES = 8;

/**
 * The limit on gossip updates per message: more than any cluster needs, and few enough for one
 * frame.
 */
const MAX_GOSSIP_UPDATES = 4_096;
/** Longer than any node id or `host:port`. */
const MAX_NAME_CHARACTERS = 300;

/** Requires exactly `length` bytes. */
export function requireBytes(bytes: Uint8Array, length: number, field: string): Uint8Array {
  if (bytes.length === length) return bytes;
  throw invalidArgument(field, `${bytes.length} bytes, it must be ${length}`);
}

/**
 * Like {@link requireBytes}, but returns a copy. Horizons and incarnations are retained for a long
 * time, and a view would keep the whole network frame in memory.
 */
export function requireBytesCopy(bytes: Uint8Array, length: number, field: string): Uint8Array {
  return new Uint8Array(requireBytes(bytes, length, field));
}

/** Returns a copy of the horizon, which is empty if there is none. */
export function requireHorizon(bytes: Uint8Array, field: string): Uint8Array {
  if (bytes.length === 0 || bytes.length === HORIZON_BYTES) return new Uint8Array(bytes);
  throw invalidArgument(field, `${bytes.length} bytes, it must be ${HORIZON_BYTES}, or 0 for none`);
}

/** Returns the bytes in hexadecimal, or an empty string if there are none. */
export function hexFromWire(bytes: Uint8Array, length: number, field: string): string {
  if (bytes.length !== 0) requireBytes(bytes, length, field);
  return toHex(bytes);
}

export function requirePartition(partition: number): number {
  return requireBelow(partition, PARTITIONS, 'partition');
}

export function requirePartitions(set: Uint8Array, field = 'partitions'): PartitionSet {
  return requireBytes(set, PARTITION_SET_BYTES, field);
}

export function requireBelow(number: number, bound: number, field: string): number {
  if (number < bound) return number;
  throw invalidArgument(field, `${number}, it must be below ${bound}`);
}

/** Requires a 64-bit number that JavaScript can represent exactly. */
export function requireCount(number: number, field: string): number {
  requireAtMost(number, Number.MAX_SAFE_INTEGER, field);
  return number;
}

/** Requires a plausible length for a node id or an address. */
export function requireName(name: string, field: string): string {
  if (name.length >= 1 && name.length <= MAX_NAME_CHARACTERS) return name;
  throw invalidArgument(
    field,
    `${name.length} characters, it must have 1 to ${MAX_NAME_CHARACTERS}`,
  );
}

/** Decodes a node's incarnation and commit counter. */
export function progressFromWire(
  progress: v1.NodeProgress.$Properties | null | undefined,
  field: string,
): CommitProgress {
  return {
    incarnation: requireBytesCopy(
      progress?.incarnation ?? NO_BYTES,
      INCARNATION_BYTES,
      `${field}.incarnation`,
    ),
    commitCounter: requireCount(progress?.commitCounter ?? 0, `${field}.commit_counter`),
  };
}

/**
 * Returns copies of the incarnations in a frame, or undefined if it has none. `incarnation` is the
 * sender's own, and `known` lists those of other nodes.
 */
export function incarnationsFromWire({
  incarnation,
  known,
}: v1.AnswerFrame): Incarnations | undefined {
  if (incarnation.length === 0) return undefined;
  return {
    incarnation: requireBytesCopy(incarnation, INCARNATION_BYTES, 'incarnation'),
    known: known.map((member, index) => ({
      nodeId: requireName(member.nodeId ?? '', `known[${index}].node_id`),
      incarnation: requireBytesCopy(
        member.incarnation ?? NO_BYTES,
        INCARNATION_BYTES,
        `known[${index}].incarnation`,
      ),
    })),
  };
}

/** Gossip statuses, indexed by their number on the wire. */
const STATUSES: readonly MemberStatus[] = ['alive', 'suspect', 'dead'];

export function gossipUpdatesToWire(updates: readonly GossipUpdate[]): v1.Rumour.$Properties[] {
  return updates.map((update) => ({ ...update, status: STATUSES.indexOf(update.status) }));
}

/**
 * Decodes gossip updates. Throws INVALID_ARGUMENT, naming the part of `field` that is out of range.
 */
export function gossipUpdatesFromWire(
  updates: readonly v1.Rumour.$Properties[],
  field: string,
): GossipUpdate[] {
  requireAtMost(updates.length, MAX_GOSSIP_UPDATES, field);
  return updates.flatMap((update, index) => {
    const path = `${field}[${index}]`;
    const status = STATUSES[update.status ?? 0];
    // Skip a status from a later release. Failing the ping would make its sender appear dead.
    if (status === undefined) return [];
    return {
      nodeId: requireName(update.nodeId ?? '', `${path}.node_id`),
      address: requireName(update.address ?? '', `${path}.address`),
      generation: requireCount(update.generation ?? 0, `${path}.generation`),
      status,
    };
  });
}

/** Feature names are kept in memory and shown in logs, so their number is limited. */
const MAX_FEATURES = 256;

/**
 * Decodes the features that a node supports (`knows`), requires (`needs`) and may use (`final`).
 */
export function featuresFromWire({ knows, needs, final }: v1.Features.$Properties): Features {
  return {
    knows: requireNames(knows ?? [], 'knows'),
    needs: requireNames(needs ?? [], 'needs'),
    final: requireNames(final ?? [], 'final'),
  };
}

function requireNames(names: readonly string[], field: string): string[] {
  requireAtMost(names.length, MAX_FEATURES, field);
  return names.map((name, index) => requireName(name, `${field}[${index}]`));
}
