// Validates client requests before the coordinator sends anything to replicas. The `check…`
// functions do not throw: they return the error with which to reject the request, or undefined if
// it is valid. A "stamp" is the version, a timestamp, that the client assigned to its write.

import type { KeyHash } from '../core/cluster/key-groups.js';
import { isLocal, type Consistency } from '../core/quorums/consistency.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { checkExpiry } from '../core/records/expiry.js';
import { decodeExpectation } from '../core/paxos/expectation.js';
import { acceptsClientStamp } from '../core/clocks/hlc.js';
import {
  checkKey,
  checkValue,
  MAX_RETRY_AGE_MS,
  MAX_SCAN_LIMIT,
  type Limits,
} from '../core/limits.js';
import {
  decodeRecord,
  hasExpiry,
  hasIntent,
  isIntact,
  isPlainRecord,
} from '../core/records/record.js';
import { countSlots, type Slots } from '../core/quorums/slots.js';
import { VERSION_BYTES, type Version } from '../core/records/version.js';
import { keyAfter } from '../core/scans/key-range.js';
import type { CallOptions, PageRequest } from '../io/messages/link.js';
import type { Operation } from './request.js';
import { routeOf, type Route, type RouteTable } from './peers/routes.js';

/** A scan bound may be the successor of the longest key, which is one byte longer than that key. */
const EXTRA_BOUND_BYTES = 1;

const MAX_ZONE_LENGTH = 255;
const { MAX_SAFE_INTEGER } = Number;

/** A valid operation, together with the replicas of its key. */
export interface RequestTarget {
  readonly operation: Operation;
  readonly keyHash: KeyHash;
  readonly route: Route;
  /**
   * The replicas that count toward the consistency level, as a bit set of indexes into
   * `route.peers`.
   */
  readonly counted: Slots;
  /** How many of the `counted` replicas must respond. */
  readonly needed: number;
}

export function checkGet(operation: Operation, limits: Limits): KvError | undefined {
  const { minVersion } = operation.options;
  if (minVersion.length !== 0 && minVersion.length !== VERSION_BYTES) {
    return invalidArgument(
      'minVersion',
      `${minVersion.length} bytes, a version has ${VERSION_BYTES}`,
    );
  }
  return checkKey(operation.key, limits) ?? checkLevel(operation.options);
}

/** Validates a query for whether an earlier request took effect. */
export function checkOutcome(operation: Operation, limits: Limits): KvError | undefined {
  if (operation.options.level !== 'LINEARIZABLE') {
    return invalidArgument(
      'consistency',
      'only the outcome of a LINEARIZABLE request can be queried',
    );
  }
  if (operation.options.requestId.length !== VERSION_BYTES) {
    return invalidArgument('requestId', 'must be the id of the request whose outcome is queried');
  }
  return checkKey(operation.key, limits);
}

/**
 * Validates a put. If it is valid, returns its version, which {@link checkStamp} must still check.
 */
export function checkPut(
  operation: Operation,
  keyHash: KeyHash,
  limits: Limits,
): KvError | Version {
  const error = checkKey(operation.key, limits) ?? checkLevel(operation.options);
  if (error !== undefined) return error;
  const { record } = operation;
  const fields = decodeRecord(record);
  if (fields === undefined) return invalidArgument('record', 'is not a record');
  if (!isPlainRecord(record) || hasIntent(record)) {
    return invalidArgument('record', 'contains fields that only a LINEARIZABLE round may add');
  }
  const tooLarge = checkValue(fields.value.length, limits);
  if (tooLarge !== undefined) return tooLarge;
  if (fields.expiresAtMs !== undefined) {
    if (fields.tombstone) return invalidArgument('expiresAtMs', 'cannot be combined with a delete');
    const outOfBounds = checkExpiry(fields.version, fields.expiresAtMs);
    if (outOfBounds !== undefined) return outOfBounds;
  }
  const optionError = checkExpectation(operation) ?? checkAddition(operation);
  if (optionError !== undefined) return optionError;
  if (!isIntact(keyHash, record)) return invalidArgument('record', 'fails its checksum');
  return fields.version;
}

/** Returns CLOCK_DRIFT if a client's stamp is too far from this node's clock. */
export function checkStamp(
  version: Version,
  wallMs: number,
  maxDriftMs: number,
): KvError | undefined {
  if (acceptsClientStamp(version, wallMs, maxDriftMs)) return undefined;
  const aheadMs = version.wallMs - wallMs;
  return new KvError(
    'CLOCK_DRIFT',
    aheadMs > 0
      ? `the stamp is ${aheadMs} ms ahead of the clock of this node, the limit is ${maxDriftMs}`
      : `the stamp is ${-aheadMs} ms behind the clock of this node, the limit is ${maxDriftMs + MAX_RETRY_AGE_MS}`,
  );
}

/**
 * Returns CLOCK_DRIFT if a value would lose much of its time to live, which counts from its stamp,
 * because that stamp is `lagMs` old. The client sets the limit in `maxLagMs`, where 0 means none.
 * Only a `fresh` write, one that cannot have taken effect yet, is rejected, because only such a
 * write can be given a new stamp.
 */
export function checkLag(
  { fresh, options: { maxLagMs } }: Operation,
  lagMs: number,
  maxDriftMs: number,
): KvError | undefined {
  if (maxLagMs === 0 || !fresh || lagMs <= Math.max(maxLagMs, maxDriftMs)) return undefined;
  const message = `the stamp is ${lagMs} ms behind the clock of this node, too far for its time to live`;
  return new KvError('CLOCK_DRIFT', message);
}

/** Returns an error if a bound of a key range is too long. */
function checkBound(field: string, { length }: Uint8Array, limits: Limits): KvError | undefined {
  const maxBytes = limits.maxKeyBytes + EXTRA_BOUND_BYTES;
  if (length <= maxBytes) return undefined;
  return invalidArgument(field, `${length} bytes, the limit is ${maxBytes}`);
}

/** Validates the size of a page and its key range. Errors name the fields as they are on the wire. */
function checkPageExtent(request: PageRequest, limits: Limits): KvError | undefined {
  if (request.kind === 'lock-wait') {
    const { lockKey } = request;
    return checkBound('gte', lockKey, limits) ?? checkBound('lt', keyAfter(lockKey), limits);
  }
  const { limit } = request;
  if (!Number.isInteger(limit) || limit < 1 || limit > MAX_SCAN_LIMIT) {
    return invalidArgument('limit', `${limit}, must be 1 to ${MAX_SCAN_LIMIT}`);
  }
  if (request.kind === 'group-poll') return undefined;
  return checkBound('gte', request.gte, limits) ?? checkBound('lt', request.lt, limits);
}

/** Validates a scan, or any other request for a page. Its token is checked later. */
export function checkPageRequest(request: PageRequest, limits: Limits): KvError | undefined {
  const error = checkPageExtent(request, limits);
  if (error !== undefined) return error;
  if (request.level === 'LINEARIZABLE') {
    return new KvError(
      'NOT_SUPPORTED',
      'a scan or count cannot be LINEARIZABLE: use QUORUM, or read single keys at LINEARIZABLE',
    );
  }
  return checkLevel(request);
}

/** Validates the condition of a compare-and-set. */
function checkExpectation({ options: { expect, level } }: Operation): KvError | undefined {
  if (expect.length === 0) return undefined;
  if (level !== 'LINEARIZABLE') {
    return invalidArgument('expect', `requires LINEARIZABLE, not ${level}`);
  }
  return decodeExpectation(expect) === undefined
    ? invalidArgument('expect', 'cannot be decoded')
    : undefined;
}

/**
 * Validates a counter increment. Its amount is in `add`, or in `addWithTtl` if the counter should
 * also get an expiry. Both are 0 for other puts.
 */
function checkAddition({ record, options }: Operation): KvError | undefined {
  const { add, addWithTtl, level } = options;
  if (addWithTtl !== 0 && (add !== 0 || !hasExpiry(record))) {
    return invalidArgument(
      'addWithTtl',
      'needs a record with an expiry, and cannot be combined with add',
    );
  }
  const delta = add + addWithTtl;
  if (delta === 0 || (Number.isSafeInteger(delta) && level === 'LINEARIZABLE')) return undefined;
  const field = add === 0 ? 'addWithTtl' : 'add';
  return invalidArgument(
    field,
    `requires LINEARIZABLE, and a magnitude of at most ${MAX_SAFE_INTEGER}`,
  );
}

function checkLevel({ level, zone }: Pick<CallOptions, 'level' | 'zone'>): KvError | undefined {
  // Checked first, because error messages repeat the zone.
  if (zone.length > MAX_ZONE_LENGTH) {
    return invalidArgument('zone', `${zone.length} characters, the limit is ${MAX_ZONE_LENGTH}`);
  }
  if (isLocal(level) && zone === '') {
    return invalidArgument('zone', `is required for ${level}`);
  }
  return undefined;
}

/** Finds the replicas of the key. Returns an error if even all of them are too few for the level. */
export function resolveTarget(
  operation: Operation,
  keyHash: KeyHash,
  table: RouteTable,
): RequestTarget | KvError {
  const { level, zone } = operation.options;
  const route = routeOf(table, keyHash);
  const local = isLocal(level);
  const counted = local ? route.slotsInZone(zone) : route.all;
  const replicas = countSlots(counted);
  if (local && replicas === 0) {
    return invalidArgument('zone', `no replica of the key is in zone ${JSON.stringify(zone)}`);
  }
  const needed = route.requiredResponses(level, replicas);
  if (needed > replicas) return createTooFewReplicasError(level, needed, replicas);
  return { operation, keyHash, route, counted, needed };
}

export function createTooFewReplicasError(
  level: Consistency,
  needed: number,
  replicas: number,
): KvError {
  const problem = `${level} asks for ${needed} replicas, but a key has only ${replicas}`;
  return invalidArgument('consistency', problem);
}
