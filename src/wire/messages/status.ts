import { Metadata, status as grpc, type ServiceError, type StatusObject } from '@grpc/grpc-js';
import { bufferOf } from '../../core/bytes.js';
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

/** The gRPC status of each error code, for clients in other languages. */
const GRPC_STATUS: Readonly<Record<ErrorCode, grpc>> = {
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

const CODE_OF_NUMBER = new Map(
  (Object.keys(GRPC_STATUS) as ErrorCode[]).map((code) => [codeToWire(code), code]),
);

/**
 * The code for a gRPC status without our trailers. Such errors come from gRPC itself or from a
 * proxy.
 */
const CODE_OF_GRPC: Readonly<Partial<Record<grpc, ErrorCode>>> = {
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

/** Status and trailers are sent as headers, whose size both sides limit. */
const MAX_MESSAGE_CHARACTERS = 2_048;
const MAX_RECEIPT_BYTES = 8_192;
const MAX_REQUEST_ID_CHARACTERS = 2_048;

export function codeToWire(code: ErrorCode): v1.ErrorCode {
  return v1.ErrorCode[`ERROR_${code}`];
}

/** Undefined for success. Codes of newer releases become INTERNAL. */
export function codeFromWire(code: v1.ErrorCode): ErrorCode | undefined {
  return code === v1.ErrorCode.ERROR_NONE ? undefined : (CODE_OF_NUMBER.get(code) ?? 'INTERNAL');
}

export function outcomeToWire(outcome: Outcome): v1.Outcome {
  return outcome === 'unknown' ? v1.Outcome.UNKNOWN : v1.Outcome.NONE;
}

/** Outcomes that this release does not know count as `unknown`. */
export function outcomeFromWire(outcome: v1.Outcome): Outcome {
  return outcome === v1.Outcome.NONE ? 'none' : 'unknown';
}

/**
 * Turns anything thrown into a KvError. Other errors are bugs, and what they left done is unknown.
 */
export function toKvError(thrown: unknown): KvError {
  if (thrown instanceof KvError) return thrown;
  const message = messageOf(thrown);
  return new KvError('INTERNAL', message, { outcome: 'unknown', cause: thrown });
}

/** The gRPC status and trailers of an error. `node` is this node, for errors that name none. */
export function toGrpcStatus(error: KvError, node: string): StatusObject {
  const metadata = new Metadata();
  metadata.set(TRAILER_CODE, error.code);
  metadata.set(TRAILER_OUTCOME, error.outcome);
  metadata.set(TRAILER_RETRYABLE, String(error.retryable));
  metadata.set(TRAILER_NODE, (error.node ?? node).replace(/[^ -~]/g, '?'));
  if (error.receipt !== undefined) {
    const bytes = v1.Receipt.encode(receiptToWire(error.receipt)).finish();
    if (bytes.length <= MAX_RECEIPT_BYTES) metadata.set(TRAILER_RECEIPT, bufferOf(bytes));
  }
  if (error.advice !== ERROR_CODES[error.code].advice) {
    metadata.set(TRAILER_ADVICE, Buffer.from(error.advice.slice(0, MAX_MESSAGE_CHARACTERS)));
  }
  const { requestId } = error;
  if (requestId !== undefined && requestId.length <= MAX_REQUEST_ID_CHARACTERS) {
    metadata.set(TRAILER_REQUEST_ID, requestId);
  }
  return {
    code: GRPC_STATUS[error.code],
    details: wellFormed(error.message.slice(0, MAX_MESSAGE_CHARACTERS)),
    metadata,
  };
}

/**
 * The inverse of {@link toGrpcStatus}. `outcome` is assumed if the other side sent none. It must be
 * `unknown` for calls that change something, because a broken connection does not show whether they
 * did.
 */
export function fromGrpcStatus(
  failure: Pick<ServiceError, 'code' | 'details' | 'metadata'>,
  endpoint: string,
  outcome: Outcome,
  proxy?: string,
): KvError {
  const { metadata } = failure;
  const code = textTrailer(metadata, TRAILER_CODE);
  if (code === undefined || !Object.hasOwn(GRPC_STATUS, code)) {
    const message = `${endpoint}: ${failure.details}${proxy ? ` (through ${proxy})` : ''}`;
    const details = { outcome, node: endpoint };
    return new KvError(CODE_OF_GRPC[failure.code] ?? 'INTERNAL', message, details);
  }
  const told = textTrailer(metadata, TRAILER_OUTCOME);
  const receipt = receiptTrailer(metadata);
  const advice = metadata.get(TRAILER_ADVICE)[0]?.toString();
  const requestId = textTrailer(metadata, TRAILER_REQUEST_ID);
  return new KvError(code as ErrorCode, failure.details, {
    outcome: told === 'none' || told === 'unknown' ? told : outcome,
    node: textTrailer(metadata, TRAILER_NODE) ?? endpoint,
    ...(receipt === undefined ? {} : { receipt }),
    ...(advice === undefined ? {} : { advice }),
    ...(requestId === undefined ? {} : { requestId }),
  });
}

/** Replaces half surrogate pairs, which remain if a text is cut. gRPC throws at them. */
function wellFormed(text: string): string {
  return Buffer.from(text).toString();
}

function textTrailer(metadata: Metadata, name: string): string | undefined {
  const value = metadata.get(name)[0];
  return typeof value === 'string' ? value : undefined;
}

function receiptTrailer(metadata: Metadata): Receipt | undefined {
  const value = metadata.get(TRAILER_RECEIPT)[0];
  if (!Buffer.isBuffer(value)) return undefined;
  try {
    return receiptFromWire(v1.Receipt.decode(value));
  } catch {
    // An unreadable receipt must not hide the error that it explains.
    return undefined;
  }
}
