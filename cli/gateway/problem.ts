// Converts errors to problem details (RFC 9457).
//
// Beyond the RFC's fields, each has a `code`, `advice`, and an `outcome`: `none` if the request had
// no effect, or `unknown` if it may have had one.

import { STATUS_CODES } from 'node:http';
import { KvError, type ErrorCode, type Outcome } from '../../src/core/errors.js';
import { NODE_NOT_TRUSTED } from '../../src/wire/tls/dial.js';
import { errorView, type ErrorView } from '../output/failure.js';
import type { ProblemDetails } from './schemas.js';

export const PROBLEM_TYPE = 'application/problem+json';

/** The errors that the gateway detects itself. */
export const GATEWAY_ERRORS = {
  INVALID_TOKEN: {
    status: 401,
    advice:
      "Send a token from `kvctl token add` in this header. If a valid one is rejected, see the gateway's log.",
  },
  UNAUTHENTICATED: {
    status: 401,
    advice:
      "The token's identity is revoked or has expired. An operator can run `kvctl cert renew NAME`, after `kvctl readmit NAME` if it is revoked, and replace the gateway's copy.",
  },
  OTHER_SITE: { status: 403, advice: 'Call the gateway directly from your server.' },
  NOT_FOUND: { status: 404, advice: 'The key was never written, was deleted or has expired.' },
  NO_ROUTE: {
    status: 404,
    advice: 'A key is at /v1/keys/KEY, and the list at /v1/keys. See /openapi.json for all routes.',
  },
  METHOD_NOT_ALLOWED: { status: 405, advice: 'See /openapi.json for all routes.' },
  TIMED_OUT: { status: 408, retryable: true, advice: 'Send the request again.' },
  HELD: { status: 409, retryable: true, advice: 'Try again later, or wait with ?wait=30s.' },
  LOST: { status: 409, advice: 'Nothing was written. Read the current state before you retry.' },
  TRIMMED: { status: 410, advice: 'Continue from the position in `oldest`.' },
  REPLACED: { status: 410, advice: 'Read the stream again without a cursor or a position.' },
  TOO_LARGE: { status: 413, advice: 'Nothing was changed. Send less data per request.' },
  KEY_REUSED: {
    status: 422,
    advice: 'Nothing was changed. Use a new Idempotency-Key for each operation.',
  },
  OVERLOADED: {
    status: 429,
    retryable: true,
    advice: 'Retry after a pause, or run more gateways.',
  },
  UNAVAILABLE: { status: 503, retryable: true, advice: 'Retry after a pause.' },
} as const satisfies Record<string, Partial<ProblemDetails>>;

/** The statuses of the SDK's errors. All others get 503. */
const STATUS_BY_CODE: Readonly<Record<string, number>> = {
  INVALID_ARGUMENT: 400,
  FORBIDDEN: 403,
  REFUSED: 409,
  OVERLOADED: 429,
  INTERNAL: 500,
  NOT_SUPPORTED: 501,
  // These concern the gateway's connection to the cluster, which the client cannot fix.
  UNAUTHENTICATED: 502,
  WRONG_CLUSTER: 502,
  INCOMPATIBLE: 502,
  TIMED_OUT: 504,
  DISK_FULL: 507,
} satisfies Partial<Record<ErrorCode, number>>;

/** Replaces the SDK's advice where that names options that an HTTP client may not have. */
const ADVICE_BY_CODE: Readonly<Record<string, string>> = {
  INVALID_ARGUMENT: 'Nothing was changed. Correct the request.',
  UNAUTHENTICATED:
    'The certificate of the gateway or of the nodes may be revoked, expired or from another CA. An operator can run `kvctl cert renew NAME`, after `kvctl readmit NAME` if it is revoked, and replace its file.',
  NO_QUORUM: 'Too few replicas responded. See `kvctl cluster status`.',
} satisfies Partial<Record<ErrorCode, string>>;

const NAMESPACE_ADVICE =
  'A lock, queue or stream uses keys such as lock/NAME. To put them under an allowed prefix, add a parameter such as namespace=shop/.';

/**
 * An error of a request that had no effect. `fields` add to the code's defaults, or replace them.
 */
export class HttpError extends Error {
  constructor(
    readonly code: keyof typeof GATEWAY_ERRORS,
    message: string,
    readonly fields: Partial<ProblemDetails> = {},
  ) {
    super(message);
  }
}

/**
 * If `error` says that the nodes reject a token's identity, returns the 401 error for the token's
 * client. Otherwise returns undefined, as it does if UNAUTHENTICATED means that the gateway does
 * not trust a node's certificate.
 */
export function toTokenError(error: unknown): HttpError | undefined {
  if (!(error instanceof KvError) || error.code !== 'UNAUTHENTICATED') return undefined;
  if (error.outcome !== 'none' || error.message.includes(NODE_NOT_TRUSTED)) return undefined;
  return new HttpError('UNAUTHENTICATED', error.message);
}

export function toProblem(error: unknown, hasIdempotencyKey = false): ProblemDetails {
  const { status, ...fields } = describeError(error, hasIdempotencyKey);
  return { title: STATUS_CODES[status] ?? '', status, ...fields };
}

function describeError(error: unknown, hasIdempotencyKey: boolean): Omit<ProblemDetails, 'title'> {
  // A request with an Idempotency-Key may be a repeat. After a server error, the gateway cannot
  // tell whether an earlier copy has taken effect.
  const mayRepeatAppliedRequest = (status: number) => hasIdempotencyKey && status >= 500;
  if (error instanceof HttpError) {
    const { code, message: detail, fields } = error;
    const outcome = mayRepeatAppliedRequest(GATEWAY_ERRORS[code].status) ? 'unknown' : 'none';
    return { code, detail, outcome, retryable: false, ...GATEWAY_ERRORS[code], ...fields };
  }
  const view = errorView(error);
  const { code, message, retryable, requestId } = view;
  const usualStatus = STATUS_BY_CODE[code] ?? 503;
  const outcome = mayRepeatAppliedRequest(usualStatus) ? 'unknown' : view.outcome;
  const advice = chooseAdvice({ ...view, outcome }, hasIdempotencyKey);
  // The message of a bug includes its stack, which belongs in the log only.
  const detail =
    code === 'INTERNAL' ? "an internal error occurred; see the gateway's log" : message;
  // Clients assume that a request with a 4xx status had no effect.
  const status = outcome === 'unknown' && usualStatus < 500 ? 503 : usualStatus;
  return { status, code, detail, outcome: outcome as Outcome, retryable, advice, requestId };
}

function chooseAdvice(view: ErrorView, hasIdempotencyKey: boolean): string {
  const { code, outcome, advice, requestId } = view;
  const repeat = hasIdempotencyKey
    ? 'When you repeat it, use the same Idempotency-Key.'
    : 'Repeat it only if that is safe.';
  return [
    outcome === 'unknown' && `The request may have taken effect. ${repeat}`,
    requestId &&
      !hasIdempotencyKey &&
      'To find out, pass requestId to `kvctl outcome` within a minute.',
    code === 'FORBIDDEN' && NAMESPACE_ADVICE,
    // Only an operator can mend a stream.
    (advice.includes('kvctl stream repair') ? undefined : ADVICE_BY_CODE[code]) ??
      advice.replace(/timeoutMs|the timeout/, "the gateway's --timeout"),
  ]
    .filter(Boolean)
    .join(' ');
}
