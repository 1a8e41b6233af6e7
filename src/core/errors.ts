// The error codes and the `KvError` class, which nodes, the SDK and kvctl share.

import type { Receipt } from './quorums/receipt.js';
import { isError, recognizeInAllCopies } from './realms.js';
import type { Version } from './records/version.js';

/**
 * Whether a failed operation may have taken effect.
 *
 * - `none`: it did not take effect and never will.
 * - `unknown`: it may have taken effect, or may still. Retrying with the same version is safe, but
 *   a new operation could apply the change twice.
 */
export type Outcome = 'none' | 'unknown';

interface ErrorCodeInfo {
  /** Whether the same operation may succeed if it is sent again, perhaps to another node. */
  readonly retryable: boolean;
  /** What a person can do about it. */
  readonly advice: string;
}

/** All error codes. See `proto/quorate.proto` for their wire numbers and gRPC status codes. */
export const ERROR_CODES = {
  INVALID_ARGUMENT: {
    retryable: false,
    advice: 'Nothing was changed. Correct the field that the message names.',
  },
  NO_QUORUM: {
    retryable: true,
    advice:
      'Too few replicas answered. See `kvctl cluster status`, and retry. A get, put, delete or scan can also use a lower consistency.',
  },
  UNAVAILABLE: {
    retryable: true,
    advice:
      'The node cannot serve this now; the message says why. If it cannot be reached, check that it is running and that its address is correct.',
  },
  TIMED_OUT: {
    retryable: true,
    advice: 'Raise the timeout, or look for slow replicas with `kvctl cluster status`.',
  },
  CANCELLED: {
    retryable: false,
    advice: 'If it was a write whose outcome is unknown, it may still take effect.',
  },
  OVERLOADED: {
    retryable: true,
    advice: 'The node is overloaded. Send fewer concurrent requests, or retry after a pause.',
  },
  CLOCK_DRIFT: {
    retryable: true,
    advice:
      'The timestamp of the write is too far from the clock of the node. Compare the clocks with `kvctl clock`, and check NTP on both machines.',
  },
  QUARANTINED: {
    retryable: true,
    advice:
      'The clock of this node is wrong, so it coordinates no writes. Use another node, and correct this clock.',
  },
  STALE: {
    retryable: true,
    advice:
      'No replica that answered holds a version as new as minVersion. Retry if a replica is unreachable. If the write was lost, as in a restore, read without minVersion.',
  },
  NOT_SUPPORTED: { retryable: false, advice: 'This release does not support that.' },
  WRONG_CLUSTER: {
    retryable: false,
    advice: 'The other side belongs to another cluster. Check endpoints and member lists.',
  },
  INCOMPATIBLE: {
    retryable: false,
    advice: 'The two sides run releases that do not work together. Upgrade the older one.',
  },
  PLACEMENT_CHANGED: {
    retryable: true,
    advice: 'The member list changed while the request was in flight. Retry.',
  },
  STORE_FAILED: {
    retryable: true,
    advice:
      'The node could not read or write its disk. See the log of the node, and check the disk and its free space.',
  },
  DISK_FULL: {
    retryable: false,
    advice:
      'Reads and deletes still work. The space of expired values is reclaimed within minutes. Otherwise delete keys, or give the nodes that the message names more space; they then accept writes again automatically. `kvctl doctor` shows whether an unavailable node is blocking garbage collection.',
  },
  RECORD_CORRUPT: {
    retryable: true,
    advice:
      'The stored record is damaged: its checksum fails. The replica does not answer for this key until the record is repaired. If this persists, see --accept-loss in `kvctl repair --help`.',
  },
  LOCKED: {
    retryable: false,
    advice:
      'Another node is using the data folder. Stop it, or give this node its own folder, id and port.',
  },
  REFUSED: {
    retryable: false,
    advice:
      'The node does not allow this. The message says why: a write may be too old, or the node may need a startup flag.',
  },
  INTERNAL: {
    retryable: false,
    advice: 'This is a defect in Quorate. Please report it with the log of the node.',
  },
  FORBIDDEN: {
    retryable: false,
    advice:
      'The role of this identity does not allow that. Use another identity, or have an admin look at `kvctl role`.',
  },
  UNAUTHENTICATED: {
    retryable: false,
    advice:
      'One side did not accept the identity of the other. Give a valid identity file with --identity or QUORATE_IDENTITY.',
  },
} as const satisfies Record<string, ErrorCodeInfo>;

export type ErrorCode = keyof typeof ERROR_CODES;

export interface KvErrorDetails {
  readonly outcome?: Outcome;
  /** The ID or endpoint of the node that failed or rejected the request. */
  readonly node?: string;
  /** Which replicas responded, if the coordinating node reported it. */
  readonly receipt?: Receipt;
  /**
   * The version of a write whose outcome is unknown. Retrying with this version applies the write
   * only once.
   */
  readonly version?: Version;
  /** The ID for looking up the result of a LINEARIZABLE write whose outcome is unknown. */
  readonly requestId?: string;
  /** The system error code of a failed connection, such as ECONNREFUSED. */
  readonly socketError?: string | undefined;
  readonly cause?: unknown;
  /** More specific advice that replaces the error code's default. */
  readonly advice?: string;
  /** Replaces the error code's default, if more is known about this failure. */
  readonly retryable?: boolean;
}

let omitsStackTraces = false;

/**
 * Runs `work`, during which a new `KvError` gets no stack trace unless it reports a defect. Use it
 * where errors come in bulk, because a trace costs more than serving a call.
 */
export function withoutStackTraces<T>(work: () => T): T {
  const previous = omitsStackTraces;
  omitsStackTraces = true;
  try {
    return work();
  } finally {
    omitsStackTraces = previous;
  }
}

/**
 * The error type for all failed operations. A missing key and a compare-and-set mismatch are normal
 * results, not errors.
 */
export class KvError extends Error {
  override readonly name = 'KvError';
  /** The error code. Branch on this rather than on the message, which may change. */
  readonly code: ErrorCode;
  /** `none` if the operation did not take effect and never will, or `unknown` if it may have. */
  readonly outcome: Outcome;
  /** Whether the same operation could succeed later. Check `outcome` before retrying a write. */
  readonly retryable: boolean;
  /** The ID or endpoint of the node responsible for the error, if there was exactly one. */
  readonly node: string | undefined;
  /** Which replicas responded, if the coordinating node reported it. */
  readonly receipt: Receipt | undefined;
  /** Set for a write whose outcome is unknown. Pass it as the `version` option to retry safely. */
  readonly version: Version | undefined;
  /** Set for a LINEARIZABLE write whose outcome is unknown. Pass it to `kv.outcome`. */
  readonly requestId: string | undefined;
  /** The system error code of a failed connection, such as ECONNREFUSED. */
  readonly socketError: string | undefined;
  /** A short, human-readable suggestion for resolving the error. */
  readonly advice: string;

  constructor(code: ErrorCode, message: string, details: KvErrorDetails = {}) {
    const { stackTraceLimit } = Error;
    const omitsTrace = omitsStackTraces && code !== 'INTERNAL';
    // Unlike an assignment, this does not throw under --frozen-intrinsics.
    if (omitsTrace) Reflect.set(Error, 'stackTraceLimit', 0);
    super(message, details.cause === undefined ? undefined : { cause: details.cause });
    if (omitsTrace) Reflect.set(Error, 'stackTraceLimit', stackTraceLimit);
    this.code = code;
    this.outcome = details.outcome ?? 'none';
    this.retryable = details.retryable ?? ERROR_CODES[code].retryable;
    this.node = details.node;
    this.receipt = details.receipt;
    this.version = details.version;
    this.requestId = details.requestId;
    this.socketError = details.socketError;
    this.advice = details.advice ?? ERROR_CODES[code].advice;
  }

  /**
   * For INVALID_ARGUMENT, the name of the invalid argument or option. It is taken from the start of
   * the message, where nodes put it.
   */
  get field(): string | undefined {
    return this.code === 'INVALID_ARGUMENT' ? /^([^\s:]+): /.exec(this.message)?.[1] : undefined;
  }
}

recognizeInAllCopies(KvError, 'KvError');

/**
 * Creates the error for invalid input, which changes nothing. The message starts with the field's
 * name.
 */
export function invalidArgument(field: string, problem: string): KvError {
  return new KvError('INVALID_ARGUMENT', `${field}: ${problem}`);
}

export function messageOf(thrown: unknown): string {
  return isError(thrown) ? thrown.message : String(thrown);
}

export const PROXY_ADVICE = 'Check the endpoint, and the routes and access rules of the proxy.';

/**
 * Whether a connection that ended with this code was rejected by the node, or by a proxy in front
 * of it.
 */
export function isConnectionRejected(code: ErrorCode): boolean {
  return code === 'UNAUTHENTICATED' || code === 'FORBIDDEN' || code === 'NOT_SUPPORTED';
}
