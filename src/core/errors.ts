import type { Receipt } from './quorums/receipt.js';
import { isError, recognizeInAllCopies } from './realms.js';
import type { Version } from './records/version.js';

/**
 * Whether a failed operation may have taken effect.
 *
 * `none`: it has not, and never will. `unknown`: it may have, or may still. Then it is safe to
 * send the same stamped operation again, but a new operation could take effect a second time.
 */
export type Outcome = 'none' | 'unknown';

interface CodeFacts {
  /** Whether the same operation may succeed if it is sent again, perhaps to another node. */
  readonly retryable: boolean;
  /** What a person can do about it. */
  readonly advice: string;
}

/**
 * Every way in which an operation can fail. `proto/quorate.proto` has their numbers on the
 * wire and gRPC statuses.
 */
export const ERROR_CODES = {
  INVALID_ARGUMENT: {
    retryable: false,
    advice: 'Nothing was changed. Correct the field that the message names.',
  },
  NO_QUORUM: {
    retryable: true,
    advice:
      'Too few replicas answered. See `kvctl cluster status`; retry, or ask for a lower consistency.',
  },
  UNAVAILABLE: {
    retryable: true,
    advice:
      'The node cannot serve this now; the message says why. If it cannot be reached, check that it runs, and that its address is right.',
  },
  TIMED_OUT: {
    retryable: true,
    advice: 'Raise the timeout, or look for slow replicas with `kvctl cluster status`.',
  },
  CANCELLED: {
    retryable: false,
    advice: 'If it was a write with the outcome unknown, it may still take effect.',
  },
  OVERLOADED: {
    retryable: true,
    advice: 'The node has too much to do. Send fewer requests at once, or retry after a pause.',
  },
  CLOCK_DRIFT: {
    retryable: true,
    advice:
      'The stamp of the write is too far from the clock of the node. Compare the clocks with `kvctl clock`, and check NTP on both machines.',
  },
  QUARANTINED: {
    retryable: true,
    advice:
      'The clock of this node is wrong, so it coordinates no writes. Use another node, and correct this clock.',
  },
  STALE: {
    retryable: true,
    advice:
      'No replica that answered holds a version as new as minVersion. Retry, or ask for a higher consistency.',
  },
  NOT_SUPPORTED: { retryable: false, advice: 'This release does not support that.' },
  WRONG_CLUSTER: {
    retryable: false,
    advice: 'The other side belongs to another cluster. Check endpoints and member lists.',
  },
  INCOMPATIBLE: {
    retryable: false,
    advice: 'The two sides speak different protocol versions. Upgrade the older one.',
  },
  PLACEMENT_CHANGED: {
    retryable: true,
    advice: 'The member list changed while the request was under way. Retry.',
  },
  STORE_FAILED: {
    retryable: true,
    advice:
      'The node could not read or write its disk. See the log of the node, and check the disk and its free space.',
  },
  DISK_FULL: {
    retryable: false,
    advice:
      'Reads and deletes still work. Delete keys, or give the nodes that the message names more space; they then take writes again by themselves.',
  },
  RECORD_CORRUPT: {
    retryable: true,
    advice:
      'The stored record is damaged: its checksum fails. The replica does not answer for this key until the record is repaired. If that lasts, see --accept-loss in `kvctl repair --help`.',
  },
  LOCKED: {
    retryable: false,
    advice:
      'Another node is using the data folder. Stop it, or give this node a folder, an id and a port of its own.',
  },
  REFUSED: {
    retryable: false,
    advice:
      'The node does not allow this. The message says why: a write may be too old, or the node may need a flag at its start.',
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
} as const satisfies Record<string, CodeFacts>;

export type ErrorCode = keyof typeof ERROR_CODES;

export interface KvErrorDetails {
  readonly outcome?: Outcome;
  /** The id or the endpoint of the node that failed or refused. */
  readonly node?: string;
  /** How far the operation got, if a coordinator reported that. */
  readonly receipt?: Receipt;
  /**
   * The stamp of a write whose outcome is unknown. If the same write is sent again with this
   * stamp, it takes effect once.
   */
  readonly version?: Version;
  /**
   * For a LINEARIZABLE write whose outcome is unknown: the id with which to ask for its outcome.
   */
  readonly requestId?: string;
  /** The system's code, such as ECONNREFUSED, if a connection failed with one. */
  readonly socketError?: string | undefined;
  readonly cause?: unknown;
  /** Replaces the advice of the error code when more is known. */
  readonly advice?: string;
}

/**
 * The only error type. An absent key and a compare-and-set that lost are not errors but return
 * values.
 */
export class KvError extends Error {
  override readonly name = 'KvError';
  /** What went wrong. Decide by this and not by the message, which may change. */
  readonly code: ErrorCode;
  /** `none`: the operation has had no effect, and never will. `unknown`: it may have. */
  readonly outcome: Outcome;
  /** Whether the same operation may succeed later. Before repeating a write, look at `outcome`. */
  readonly retryable: boolean;
  /** The id or the endpoint of the node that failed or refused, if it was a single one. */
  readonly node: string | undefined;
  /** Which replicas answered, if the coordinator has reported that. */
  readonly receipt: Receipt | undefined;
  /** For a write whose outcome is unknown: send it again with this `version` to apply it once. */
  readonly version: Version | undefined;
  /** For a LINEARIZABLE write whose outcome is unknown: the id to give to `kv.outcome`. */
  readonly requestId: string | undefined;
  /** The system's code, such as ECONNREFUSED, if a connection failed with one. */
  readonly socketError: string | undefined;
  /** What a person can do about it, in one or two sentences. */
  readonly advice: string;

  constructor(code: ErrorCode, message: string, details: KvErrorDetails = {}) {
    super(message, details.cause === undefined ? undefined : { cause: details.cause });
    this.code = code;
    this.outcome = details.outcome ?? 'none';
    this.retryable = ERROR_CODES[code].retryable;
    this.node = details.node;
    this.receipt = details.receipt;
    this.version = details.version;
    this.requestId = details.requestId;
    this.socketError = details.socketError;
    this.advice = details.advice ?? ERROR_CODES[code].advice;
  }

  /**
   * For INVALID_ARGUMENT, the argument or option that was refused. Nodes of all releases send it as
   * the beginning of the message.
   */
  get field(): string | undefined {
    return this.code === 'INVALID_ARGUMENT' ? /^([^\s:]+): /.exec(this.message)?.[1] : undefined;
  }
}

recognizeInAllCopies(KvError, 'KvError');

/** Bad input was refused, and nothing was changed. The message names the field and its bound. */
export function invalidArgument(field: string, problem: string): KvError {
  return new KvError('INVALID_ARGUMENT', `${field}: ${problem}`);
}

export function messageOf(thrown: unknown): string {
  return isError(thrown) ? thrown.message : String(thrown);
}

export const PROXY_ADVICE = 'Check the endpoint, and the routes and access rules of the proxy.';

/** Whether a link that has ended with this code was refused, by a node or a proxy before it. */
export function refusesLink(code: ErrorCode): boolean {
  return code === 'UNAUTHENTICATED' || code === 'FORBIDDEN' || code === 'NOT_SUPPORTED';
}
