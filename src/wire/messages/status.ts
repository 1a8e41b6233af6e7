// Converts between KvError and its two forms on the wire: numeric codes in protobuf messages, and a
// gRPC status with `quorate-*` trailers. An error's outcome is `none` if the request had no effect,
// and `unknown` if it may have had one.

import type { IncomingHttpHeaders } from 'node:http2';
import { asBuffer } from '../../core/bytes.js';
import {
  ERROR_CODES,
  KvError,
  messageOf,
  type ErrorCode,
  type Outcome,
} from '../../core/errors.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { receiptFromWire, receiptToWire } from './codec.js';
import { v1 } from './messages.js';

/** The status of a failed gRPC call. Trailers whose names end in `-bin` are in base64. */
interface Status {
  readonly code: number;
  readonly details: string;
  readonly trailers: IncomingHttpHeaders;
}

/**
 * The status codes of grpc/doc/statuscodes.md. grpc-js defines them too, but the SDK does not load
 * it.
 */
const grpc = {
  CANCELLED: 1,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  FAILED_PRECONDITION: 9,
  ABORTED: 10,
  UNIMPLEMENTED: 12,
  INTERNAL: 13,
  UNAVAILABLE: 14,
  DATA_LOSS: 15,
  UNAUTHENTICATED: 16,
} as const;

/** The gRPC status of each error code, for clients in other languages. */
const GRPC_STATUS: Readonly<Record<ErrorCode, number>> = {
  INVALID_ARGUMENT: grpc.INVALID_ARGUMENT,
  NO_QUORUM: grpc.UNAVAILABLE,
  UNAVAILABLE: grpc.UNAVAILABLE,
  TIMED_OUT: grpc.DEADLINE_EXCEEDED,
  CANCELLED: grpc.CANCELLED,
  OVERLOADED: grpc.RESOURCE_EXHAUSTED,
  CLOCK_DRIFT: grpc.FAILED_PRECONDITION,
  QUARANTINED: grpc.UNAVAILABLE,
  STALE: grpc.ABORTED,
  NOT_SUPPORTED: grpc.UNIMPLEMENTED,
  WRONG_CLUSTER: grpc.FAILED_PRECONDITION,
  INCOMPATIBLE: grpc.FAILED_PRECONDITION,
  PLACEMENT_CHANGED: grpc.ABORTED,
  STORE_FAILED: grpc.UNAVAILABLE,
  RECORD_CORRUPT: grpc.DATA_LOSS,
  LOCKED: grpc.FAILED_PRECONDITION,
  REFUSED: grpc.PERMISSION_DENIED,
  INTERNAL: grpc.INTERNAL,
  FORBIDDEN: grpc.PERMISSION_DENIED,
  UNAUTHENTICATED: grpc.UNAUTHENTICATED,
  DISK_FULL: grpc.RESOURCE_EXHAUSTED,
};

const CODE_BY_NUMBER = new Map(
  (Object.keys(GRPC_STATUS) as ErrorCode[]).map((code) => [codeToWire(code), code]),
);

/**
 * The error code for a status without Quorate's trailers, which comes from gRPC itself or from a
 * proxy.
 */
const CODE_BY_GRPC_STATUS: Readonly<Partial<Record<number, ErrorCode>>> = {
  [grpc.CANCELLED]: 'CANCELLED',
  [grpc.INVALID_ARGUMENT]: 'INVALID_ARGUMENT',
  [grpc.DEADLINE_EXCEEDED]: 'TIMED_OUT',
  [grpc.RESOURCE_EXHAUSTED]: 'OVERLOADED',
  [grpc.UNIMPLEMENTED]: 'INCOMPATIBLE',
  [grpc.UNAVAILABLE]: 'UNAVAILABLE',
  [grpc.UNAUTHENTICATED]: 'UNAUTHENTICATED',
  [grpc.PERMISSION_DENIED]: 'FORBIDDEN',
};

const TRAILER_CODE = 'quorate-code';
const TRAILER_OUTCOME = 'quorate-outcome';
const TRAILER_RETRYABLE = 'quorate-retryable';
const TRAILER_NODE = 'quorate-node';
const TRAILER_RECEIPT = 'quorate-receipt-bin';
const TRAILER_ADVICE = 'quorate-advice-bin';
const TRAILER_REQUEST_ID = 'quorate-request-id';

/** The status and trailers are sent as HTTP/2 headers, whose size both sides limit. */
const MAX_MESSAGE_CHARACTERS = 2_048;
const MAX_RECEIPT_BYTES = 8_192;
const MAX_REQUEST_ID_CHARACTERS = 2_048;

export function codeToWire(code: ErrorCode): v1.ErrorCode {
  return v1.ErrorCode[`ERROR_${code}`];
}

/** Returns undefined for success. Unknown codes from newer releases become INTERNAL. */
export function codeFromWire(code: v1.ErrorCode): ErrorCode | undefined {
  return code === v1.ErrorCode.ERROR_NONE ? undefined : (CODE_BY_NUMBER.get(code) ?? 'INTERNAL');
}

export function outcomeToWire(outcome: Outcome): v1.Outcome {
  return outcome === 'unknown' ? v1.Outcome.UNKNOWN : v1.Outcome.NONE;
}

/** Outcomes that this release does not know count as `unknown`. */
export function outcomeFromWire(outcome: v1.Outcome): Outcome {
  return outcome === v1.Outcome.NONE ? 'none' : 'unknown';
}

/** Converts any thrown value to a KvError. Other errors are bugs, so their outcome is unknown. */
export function toKvError(thrown: unknown): KvError {
  if (thrown instanceof KvError) return thrown;
  const message = messageOf(thrown);
  return new KvError('INTERNAL', message, { outcome: 'unknown', cause: thrown });
}

/**
 * Builds the gRPC status and trailers for an error. `node` is this node's id, for errors that name
 * no node.
 */
export function errorToStatus(error: KvError, node: string): Status {
  const { code, receipt, advice, requestId } = error;
  const trailers: IncomingHttpHeaders = {
    [TRAILER_CODE]: code,
    [TRAILER_OUTCOME]: error.outcome,
    [TRAILER_RETRYABLE]: String(error.retryable),
    // A text trailer may contain only printable ASCII.
    [TRAILER_NODE]: (error.node ?? node).replace(/[^ -~]/g, '?'),
  };
  const bytes = receipt && v1.Receipt.encode(receiptToWire(receipt)).finish();
  if (bytes !== undefined && bytes.length <= MAX_RECEIPT_BYTES)
    trailers[TRAILER_RECEIPT] = asBuffer(bytes).toString('base64');
  // The receiver knows each code's default advice, so only other advice is sent.
  if (advice !== ERROR_CODES[code].advice)
    trailers[TRAILER_ADVICE] = Buffer.from(truncate(advice)).toString('base64');
  if (requestId !== undefined && requestId.length <= MAX_REQUEST_ID_CHARACTERS)
    trailers[TRAILER_REQUEST_ID] = requestId;
  return { code: GRPC_STATUS[code], details: truncate(error.message), trailers };
}

/**
 * The inverse of {@link errorToStatus}. `proxy` describes the proxy that the call went through, if
 * any. `outcome` is used if the server sent none. It must be `unknown` for calls that modify data,
 * because a broken connection does not reveal whether they took effect.
 */
export function errorFromStatus(
  status: Status,
  endpoint: string,
  outcome: Outcome,
  proxy?: string,
): KvError {
  const trailer = (name: string) => status.trailers[name]?.toString();
  const code = trailer(TRAILER_CODE);
  if (code === undefined || !Object.hasOwn(GRPC_STATUS, code)) {
    const message = `${endpoint}: ${status.details}${proxy ? ` (through ${proxy})` : ''}`;
    const details = { outcome, node: endpoint };
    return new KvError(CODE_BY_GRPC_STATUS[status.code] ?? 'INTERNAL', message, details);
  }
  const reportedOutcome = trailer(TRAILER_OUTCOME);
  const receipt = parseReceiptTrailer(trailer(TRAILER_RECEIPT));
  const advice = trailer(TRAILER_ADVICE);
  const requestId = trailer(TRAILER_REQUEST_ID);
  return new KvError(code as ErrorCode, status.details, {
    outcome:
      reportedOutcome === 'none' || reportedOutcome === 'unknown' ? reportedOutcome : outcome,
    node: trailer(TRAILER_NODE) ?? endpoint,
    ...(receipt === undefined ? {} : { receipt }),
    ...(advice === undefined ? {} : { advice: Buffer.from(advice, 'base64').toString() }),
    ...(requestId === undefined ? {} : { requestId }),
  });
}

/**
 * Truncating can split a surrogate pair, which makes gRPC throw. The round trip through UTF-8
 * replaces the broken half.
 */
function truncate(text: string): string {
  return Buffer.from(text.slice(0, MAX_MESSAGE_CHARACTERS)).toString();
}

function parseReceiptTrailer(trailer: string | undefined): Receipt | undefined {
  if (trailer === undefined) return undefined;
  try {
    return receiptFromWire(v1.Receipt.decode(Buffer.from(trailer, 'base64')));
  } catch {
    // A malformed receipt must not hide the error that it accompanies.
    return undefined;
  }
}
