import { ERROR_CODES, KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import { SUCCEEDED, type NodeAnswer } from '../../io/messages/link.js';
import type { NodeState } from '../routing/node-state.js';
import type { Consistency } from '../../core/quorums/consistency.js';

/** An attempt that has failed, or that is still open while a later one is made. */
export interface PastAttempt {
  readonly node: NodeState;
  /** Identifies the attempt when a late answer comes. */
  readonly call: object;
  readonly sentAtMs: number;
  /** Also `unknown` while there is no answer: the attempt may have taken effect, or still can. */
  outcome: Outcome;
  /** Undefined while there is no answer. */
  code: ErrorCode | undefined;
  /** The message of the answer, or how long was waited for one. */
  message: string;
  receipt?: NodeAnswer['receipt'];
}

/** Whether the attempt may still be answered. */
export function isOpen({ code }: PastAttempt): boolean {
  return code === undefined;
}

/** An error message lists at most this many different answers, and the number of the others. */
const MAX_LISTED_ANSWERS = 6;

/** Longer answers are cut to this length, except for the last of them. */
const MAX_ANSWER_CHARACTERS = 100;

/**
 * The outcome of an operation with all its attempts. It is `none` only if every attempt was
 * answered `none`. If the caller gave the version, an earlier call sent the same write, and that
 * one may have taken effect.
 */
export function outcomeOf(attempts: readonly PastAttempt[], wasSentBefore: boolean): Outcome {
  if (wasSentBefore) return 'unknown';
  for (const attempt of attempts) if (attempt.outcome !== 'none') return 'unknown';
  return 'none';
}

/**
 * The refusal that used up a request's time, if there is one: the last refusal, if attempts on both
 * sides of `halfTimeMs` got its code. Retries continue until the deadline, so the last one often has
 * too little time for an answer. Its timeout says nothing about the cause.
 */
export function persistentRefusal(
  attempts: readonly PastAttempt[],
  halfTimeMs: number,
): (PastAttempt & { code: ErrorCode }) | undefined {
  const last = attempts.findLast(({ code }) => code !== undefined && code !== 'TIMED_OUT');
  if (last?.code === undefined || last.sentAtMs < halfTimeMs) return undefined;
  const { code } = last;
  const early = attempts.filter(({ sentAtMs }) => sentAtMs < halfTimeMs);
  // One node's failure does not explain why another node was silent for so long.
  if (FAILURES_OF_THE_NODE.has(code) && early.some(isOpen)) return undefined;
  const hasPersisted = ERROR_CODES[code].retryable && early.some((past) => past.code === code);
  return hasPersisted ? { ...last, code } : undefined;
}

/**
 * The error of a write that was not sent by this call. If its caller gave a `version`, an earlier
 * call sent it, so the outcome is unknown.
 */
export function notSent(error: KvError, version: Version | undefined): KvError {
  if (version === undefined) return error;
  const { code, message, cause, advice, retryable } = error;
  return new KvError(code, message, { cause, advice, retryable, outcome: 'unknown', version });
}

/**
 * Lists the answers and which nodes gave them, oldest first: `n1: no answer in 2500 ms; n2, n3:
 * NO_QUORUM, needs 2 of 3`. Lists only the nodes if all said `known`, which the caller's message
 * contains already.
 */
export function describeAttempts(attempts: readonly PastAttempt[], known?: string): string {
  if (attempts.every(({ message }) => message === known)) {
    return [...new Set(attempts.map(({ node }) => node.name))].join(', ');
  }
  // A long answer often ends with the remedy, so the error must contain the last one in full.
  const lastLong = attempts.findLast(({ message }) => message.length > MAX_ANSWER_CHARACTERS);
  const saidBy = new Map<string, Set<string>>();
  for (const { node, code, message } of attempts) {
    const text = message === lastLong?.message && message !== known ? message : shortened(message);
    const said = code === undefined ? message : `${code}, ${text}`;
    saidBy.set(said, (saidBy.get(said) ?? new Set<string>()).add(node.name));
  }
  const all = [...saidBy].map(([said, nodes]) => `${[...nodes].join(', ')}: ${said}`);
  const told = all.slice(-MAX_LISTED_ANSWERS);
  const untold = all.length - told.length;
  return (untold > 0 ? [`${untold} others before`, ...told] : told).join('; ');
}

/**
 * Cuts a message at a word. A node's message contains the reasons of other nodes, and would fill
 * the error if it were repeated for each attempt.
 */
function shortened(message: string): string {
  if (message.length <= MAX_ANSWER_CHARACTERS) return message;
  return `${message.slice(0, message.lastIndexOf(' ', MAX_ANSWER_CHARACTERS))} ...`;
}

/** The message of an operation's error, from its last failure and all its attempts. */
export function failureMessage(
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
  const count = countAttempts(attempts);
  if (queuedMs > timeoutMs / 10) {
    const waited = `waited ${queuedMs} of its ${Math.ceil(timeoutMs)} ms in this connection's queue`;
    return `${waited}, behind other requests; then ${count}: ${describeAttempts(attempts)}`;
  }
  if (lastCode === 'TIMED_OUT') {
    return `no success ${within}, after ${count}: ${describeAttempts(attempts)}`;
  }
  return attempts.length === 1
    ? lastMessage
    : `${lastMessage} (${count}: ${describeAttempts(attempts, lastMessage)})`;
}

/** The usual advice is a lower consistency, which a transaction or compare-and-set cannot have. */
export function adviceOn(code: ErrorCode, level: Consistency): { readonly advice?: string } {
  if (code !== 'NO_QUORUM' || level !== 'LINEARIZABLE') return {};
  return {
    advice: 'This request needs a majority of the replicas. See `kvctl cluster status`, and retry.',
  };
}

/** For messages: `1 attempt`, `3 attempts`. */
export function countAttempts(attempts: readonly PastAttempt[]): string {
  return attempts.length === 1 ? '1 attempt' : `${attempts.length} attempts`;
}

/** Failures of the node, not of the request: another node may succeed. */
export const FAILURES_OF_THE_NODE: ReadonlySet<ErrorCode> = new Set([
  'UNAVAILABLE',
  'TIMED_OUT',
  'STORE_FAILED',
  'WRONG_CLUSTER',
  'INCOMPATIBLE',
  'QUARANTINED',
]);

/** Stands for an answer whose record is damaged. */
export const CORRUPT: NodeAnswer = {
  ...SUCCEEDED,
  code: 'RECORD_CORRUPT',
  message: 'the record in the answer fails its checksum',
};
