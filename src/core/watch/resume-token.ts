// The token with which a client resumes a watch, on the same replica or another. It holds positions
// in the replicas' change buffers, which are their in-memory lists of recently changed keys.

import {
  allPartitions,
  isSubset,
  PARTITION_SET_BYTES,
  type PartitionSet,
} from '../cluster/partition-set.js';
import { hash32 } from '../records/hash.js';
import { readU32 } from '../records/version.js';

export const EPOCH_BYTES = 8;
export const MAX_POSITION = 2 ** 48 - 1;

/** A point in the change buffer of one replica. */
export interface BufferPosition {
  /** The id of an uninterrupted period of the buffer: {@link EPOCH_BYTES} bytes in hexadecimal. */
  readonly epoch: string;
  /** How many entries the buffer had received in this epoch. */
  readonly position: number;
}

/** The progress of a watch. A cursor is also valid for any subset of its partitions. */
export interface WatchCursor {
  readonly partitions: PartitionSet;
  /**
   * The position from which each replica can continue without a gap, keyed by {@link hashNodeId}.
   * Initially empty.
   */
  readonly positions: ReadonlyMap<number, BufferPosition>;
  /** The progress of the initial scan of existing keys, until it is complete. */
  readonly scan?: InitialScan | undefined;
}

interface InitialScan {
  /**
   * The resolved timestamp that holds once the scan completes, or 0 for none. All writes that were
   * acknowledged at QUORUM before that time have then been delivered.
   */
  readonly resolvedMs: number;
  /** The scan token of its next page. */
  readonly token: Uint8Array;
}

/** The watch that a token belongs to. The token is rejected in any other cluster or range. */
export interface WatchScope {
  readonly clusterId: string;
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
}

/** The first byte of a resume token. Scan tokens use format 1. */
const FORMAT = 2;
/** The body follows the format byte and the 4-byte checksum. */
const BODY_OFFSET = 5;
/** Within the body, the positions follow one byte of flags and one byte for their count. */
const POSITIONS_OFFSET = 2;
// The flags say whether the token includes a partition set, and an initial scan.
const HAS_PARTITION_SET = 1;
const HAS_INITIAL_SCAN = 2;
/** The size of a position or a timestamp. */
const NUMBER_BYTES = 6;
/** One replica's entry: the 4-byte hash of its id, its epoch and its position. */
const POSITION_BYTES = 4 + EPOCH_BYTES + NUMBER_BYTES;
const ALL_PARTITIONS = allPartitions();

export function hashNodeId(nodeId: string): number {
  return hash32(Buffer.from(nodeId));
}

/**
 * Chooses a replica's position for the next token. It keeps `previous` if there is no `candidate`,
 * or if the candidate is earlier in the same epoch. A candidate from another epoch always wins.
 */
export function laterPosition(
  previous: BufferPosition | undefined,
  candidate: BufferPosition | undefined,
): BufferPosition | undefined {
  if (candidate === undefined) return previous;
  return previous?.epoch === candidate.epoch && previous.position > candidate.position
    ? previous
    : candidate;
}

/**
 * Encodes a cursor.
 *
 * ```
 *  1    format
 *  4    checksum of the scope and all that follows
 *  1    flags
 *  1    number of positions
 * 18    for each: hash of the node id 4, epoch 8, position 6
 * 32    partitions, unless they are all
 *  6+n  the initial scan, while it goes on
 * ```
 */
export function encodeResumeToken(scope: WatchScope, cursor: WatchCursor): Buffer {
  const { partitions, positions, scan } = cursor;
  const flags =
    (isSubset(ALL_PARTITIONS, partitions) ? 0 : HAS_PARTITION_SET) | (scan ? HAS_INITIAL_SCAN : 0);
  const token = Buffer.allocUnsafe(
    BODY_OFFSET + fixedBytes(flags, positions.size) + (scan?.token.length ?? 0),
  );
  const body = token.subarray(BODY_OFFSET);
  body[0] = flags;
  body[1] = positions.size;
  // Each `writeUInt…` returns the next offset.
  let offset = POSITIONS_OFFSET;
  for (const [node, { epoch, position }] of positions) {
    offset = body.writeUInt32BE(node, offset);
    offset += body.write(epoch, offset, 'hex');
    offset = body.writeUIntBE(position, offset, NUMBER_BYTES);
  }
  if (flags & HAS_PARTITION_SET) {
    body.set(partitions, offset);
    offset += PARTITION_SET_BYTES;
  }
  if (scan) body.set(scan.token, body.writeUIntBE(scan.resolvedMs, offset, NUMBER_BYTES));
  token[0] = FORMAT;
  token.writeUInt32BE(computeChecksum(scope, body), 1);
  return token;
}

/** Undefined if the token belongs to another scope or was changed. */
export function decodeResumeToken(scope: WatchScope, token: Uint8Array): WatchCursor | undefined {
  if (token.length < BODY_OFFSET || token[0] !== FORMAT) return undefined;
  const body = Buffer.from(token.subarray(BODY_OFFSET));
  if (readU32(token, 1) !== computeChecksum(scope, body)) return undefined;
  const flags = body[0] ?? 0;
  const count = body[1] ?? 0;
  if (flags > (HAS_PARTITION_SET | HAS_INITIAL_SCAN) || body.length < fixedBytes(flags, count))
    return undefined;
  const positions = new Map<number, BufferPosition>();
  let offset = POSITIONS_OFFSET;
  for (let i = 0; i < count; i++, offset += POSITION_BYTES) {
    positions.set(body.readUInt32BE(offset), {
      epoch: body.toString('hex', offset + 4, offset + 4 + EPOCH_BYTES),
      position: body.readUIntBE(offset + 4 + EPOCH_BYTES, NUMBER_BYTES),
    });
  }
  let partitions = ALL_PARTITIONS;
  if (flags & HAS_PARTITION_SET) {
    partitions = body.subarray(offset, offset + PARTITION_SET_BYTES);
    offset += PARTITION_SET_BYTES;
  }
  if (!(flags & HAS_INITIAL_SCAN)) return { partitions, positions };
  const resolvedMs = body.readUIntBE(offset, NUMBER_BYTES);
  return {
    partitions,
    positions,
    scan: { resolvedMs, token: body.subarray(offset + NUMBER_BYTES) },
  };
}

/** Returns the size of a token's body, excluding the scan token. */
function fixedBytes(flags: number, positions: number): number {
  const partitions = flags & HAS_PARTITION_SET ? PARTITION_SET_BYTES : 0;
  return (
    POSITIONS_OFFSET +
    positions * POSITION_BYTES +
    partitions +
    (flags & HAS_INITIAL_SCAN ? NUMBER_BYTES : 0)
  );
}

function computeChecksum({ clusterId, gte, lt }: WatchScope, body: Uint8Array): number {
  return hash32(body, hash32(lt, hash32(gte, hash32(Buffer.from(clusterId)))));
}
