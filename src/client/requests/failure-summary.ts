// Summarizes the attempts of a failed request for its KvError: the error code, the message, and the
// *outcome*, which is `none` if the request certainly had no effect and `unknown` otherwise.

import { ERROR_CODES, KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../io/messages/link.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import { type PastAttempt, isInFlight } from '../connection/nodes/past-attempt.js';

/** An error message lists at most this many distinct responses, and only counts the rest. */
const MAX_LISTED_RESPONSES = 6;

/** Longer response messages are truncated to this length, except for the last long one. */
const MAX_RESPONSE_CHARACTERS = 100;

/**
 * Returns the outcome of a whole request, which is `none` only if that is the outcome of every
 * attempt. `wasSentBefore` means that the caller supplied the version to resend an earlier write,
 * which may have taken effect.
 */
export function combineOutcomes(attempts: readonly PastAttempt[], wasSentBefore: boolean): Outcome {
  if (wasSentBefore) return 'unknown';
  for (const attempt of attempts) if (attempt.outcome !== 'none') return 'unknown';
  return 'none';
}

/**
 * For a request that timed out, finds the error that used up its time, if any. For example,
 * NO_QUORUM, NO_QUORUM, NO_QUORUM, TIMED_OUT is best reported as NO_QUORUM. Retries continue until
 * the deadline, so the final attempt often times out simply because it had too little time.
 *
 * The candidate is the last error other than a timeout. It must be retryable, and must have
 * occurred both before and after `halfTimeMs`, the midpoint of the request's time.
 */
export function findPersistentError(
  attempts: readonly PastAttempt[],
  halfTimeMs: number,
): (PastAttempt & { code: ErrorCode }) | undefined {
  const last = attempts.findLast(({ code }) => code !== undefined && code !== 'TIMED_OUT');
  if (last?.code === undefined || last.sentAtMs < halfTimeMs) return undefined;
  const { code } = last;
  const firstHalfAttempts = attempts.filter(({ sentAtMs }) => sentAtMs < halfTimeMs);
  // Suppose that n1 never responded, and n2 was UNAVAILABLE. Then it was n1 that used up the time.
  if (NODE_FAILURE_CODES.has(code) && firstHalfAttempts.some(isInFlight)) return undefined;
  const hasPersisted =
    ERROR_CODES[code].retryable && firstHalfAttempts.some((past) => past.code === code);
  return hasPersisted ? { ...last, code } : undefined;
}

/**
 * Adjusts the error of a write that this call never sent. A caller supplies `version` to repeat an
 * earlier write. That earlier write may have taken effect, so the outcome becomes unknown.
 */
export function toUnsentError(error: KvError, version: Version | undefined): KvError {
  if (version === undefined) return error;
  const { code, message, cause, advice, retryable } = error;
  return new KvError(code, message, { cause, advice, retryable, outcome: 'unknown', version });
}

/**
 * Lists the responses and their nodes, oldest first, as in `n2, n3: NO_QUORUM, needs 2 of 3`. If
 * every message equals `reportedMessage`, which the caller reports already, lists only the nodes.
 */
export function describeAttempts(
  attempts: readonly PastAttempt[],
  reportedMessage?: string,
): string {
  if (attempts.every(({ message }) => message === reportedMessage)) {
    return [...new Set(attempts.map(({ node }) => node.name))].join(', ');
  }
  // A long message often ends with the remedy, so the last one is included in full.
  const lastLong = attempts.findLast(({ message }) => message.length > MAX_RESPONSE_CHARACTERS);
  const nodesByResponse = new Map<string, Set<string>>();
  for (const { node, code, message } of attempts) {
    const isShownInFull = message === lastLong?.message && message !== reportedMessage;
    const text = isShownInFull ? message : truncate(message);
    const description = code === undefined ? message : `${code}, ${text}`;
    const nodeNames = nodesByResponse.get(description) ?? new Set<string>();
    nodeNames.add(node.name);
    nodesByResponse.set(description, nodeNames);
  }
  const all = [...nodesByResponse].map(
    ([description, nodes]) => `${[...nodes].join(', ')}: ${description}`,
  );
  const listed = all.slice(-MAX_LISTED_RESPONSES);
  const omittedCount = all.length - listed.length;
  return (omittedCount > 0 ? [`${omittedCount} earlier omitted`, ...listed] : listed).join('; ');
}

/**
 * Truncates a message at a word boundary. A node's message includes the errors of other nodes, and
 * would be too long to repeat for every attempt.
 */
function truncate(message: string): string {
  if (message.length <= MAX_RESPONSE_CHARACTERS) return message;
  return `${message.slice(0, message.lastIndexOf(' ', MAX_RESPONSE_CHARACTERS))} ...`;
}

/**
 * Builds the error message of a request from its last failure and all its attempts. `lastMessage`
 * is empty if there was no failure to report. `queuedMs` is how long the request waited inside the
 * SDK before its first attempt, which is mentioned if it exceeds a tenth of the timeout.
 */
export function formatFailureMessage(
  attempts: readonly PastAttempt[],
  lastCode: ErrorCode,
  lastMessage: string,
  timeoutMs: number,
  queuedMs: number,
): string {
  const within = `within ${Math.ceil(timeoutMs)} ms`;
  if (attempts.length === 0) {
    return lastMessage === ''
      ? `not sent ${within}: too many other requests were in flight on this connection`
      : lastMessage;
  }
  const count = formatAttemptCount(attempts);
  if (queuedMs > timeoutMs / 10) {
    const waited = `waited ${queuedMs} of its ${Math.ceil(timeoutMs)} ms in this connection's queue`;
    return `${waited}, behind other requests; then ${count}: ${describeAttempts(attempts)}`;
  }
  if (lastCode === 'TIMED_OUT') {
    return `did not succeed ${within}, after ${count}: ${describeAttempts(attempts)}`;
  }
  return attempts.length === 1
    ? lastMessage
    : `${lastMessage} (${count}: ${describeAttempts(attempts, lastMessage)})`;
}

/**
 * Returns advice that replaces the error code's default advice, or `{}` to keep the default. The
 * default for NO_QUORUM suggests a lower consistency level, which ONE and LINEARIZABLE requests
 * cannot use. And a plain retry of a LINEARIZABLE write whose outcome is unknown may apply it
 * twice.
 */
export function overrideAdvice(
  code: ErrorCode,
  level: Consistency,
  outcome: Outcome | undefined,
): { readonly advice?: string } {
  if (code !== 'NO_QUORUM' && code !== 'TIMED_OUT') return {};
  if (level === 'LINEARIZABLE' && outcome === 'unknown') {
    const remedy =
      code === 'TIMED_OUT'
        ? ERROR_CODES.TIMED_OUT.advice
        : 'This request needs a majority of the replicas: see `kvctl cluster status`.';
    return {
      advice: `${remedy} If the outcome is unknown, look it up by its request id before you retry.`,
    };
  }
  if (code === 'TIMED_OUT') return {};
  const retry = 'See `kvctl cluster status`, and retry.';
  if (level === 'ONE') return { advice: `Too few replicas answered. ${retry}` };
  if (level !== 'LINEARIZABLE') return {};
  return { advice: `This request needs a majority of the replicas. ${retry}` };
}

export function formatAttemptCount(attempts: readonly PastAttempt[]): string {
  return attempts.length === 1 ? '1 attempt' : `${attempts.length} attempts`;
}

/** Errors that are caused by the node rather than the request, so another node may succeed. */
export const NODE_FAILURE_CODES: ReadonlySet<ErrorCode> = new Set([
  'UNAVAILABLE',
  'TIMED_OUT',
  'STORE_FAILED',
  'WRONG_CLUSTER',
  'INCOMPATIBLE',
  'QUARANTINED',
]);

/** The error response that replaces a response whose record fails its checksum. */
export const CORRUPT_RESPONSE: NodeResponse = {
  ...SUCCESS_RESPONSE,
  code: 'RECORD_CORRUPT',
  message: 'the record in the response failed its checksum',
};
