// Defines kvctl's exit codes and errors, and formats any thrown error as JSON or as lines of text.
// Commands fail by throwing either the SDK's `KvError` or a `CommandFailure`.

import { getSystemErrorMap } from 'node:util';
import { KvError, type ErrorCode, type Outcome } from '../../src/core/errors.js';
import type { Receipt } from '../../src/core/quorums/receipt.js';
import { formatVersion } from '../../src/core/records/version.js';
import {
  describeHandleExhaustion,
  HANDLE_LIMIT_ADVICE,
  isOutOfHandles,
} from '../../src/io/file-handles.js';
import { printable } from './byte-text.js';

/** Exit codes. Scripts depend on these numbers, so they never change. */
export const EXIT = {
  ok: 0,
  error: 1,
  usage: 2,
  notFound: 3,
  conflict: 4,
  unavailable: 5,
  timedOut: 6,
  /** Access was denied, or the node belongs to another cluster or runs an incompatible release. */
  refusedIdentity: 7,
  /** The replicas of a key differ. */
  differs: 8,
  /** A lock or a leadership was lost while the command still needed it. */
  lost: 9,
  /** A limit given to `kvctl queue status` or `kvctl consumer status` is exceeded. */
  overLimit: 10,
  /** By convention 128 + 2: ended by SIGINT. */
  interrupted: 130,
} as const;

const EXIT_CODE_BY_ERROR_CODE: Partial<Record<ErrorCode, number>> = {
  INVALID_ARGUMENT: EXIT.usage,
  NO_QUORUM: EXIT.unavailable,
  UNAVAILABLE: EXIT.unavailable,
  OVERLOADED: EXIT.unavailable,
  QUARANTINED: EXIT.unavailable,
  DISK_FULL: EXIT.unavailable,
  STALE: EXIT.unavailable,
  TIMED_OUT: EXIT.timedOut,
  WRONG_CLUSTER: EXIT.refusedIdentity,
  INCOMPATIBLE: EXIT.refusedIdentity,
  FORBIDDEN: EXIT.refusedIdentity,
  UNAUTHENTICATED: EXIT.refusedIdentity,
};

/**
 * A failure that kvctl itself detects, such as an absent key, differing replicas or invalid usage.
 * `advice` tells the user what to do next.
 */
export class CommandFailure extends Error {
  override readonly name = 'CommandFailure';
  /** Whether the command may have changed data before it failed. */
  outcome: Outcome = 'none';

  constructor(
    readonly exitCode: number,
    /** A machine-readable code, such as NOT_FOUND, DIFFERS or USAGE. */
    readonly code: string,
    message: string,
    readonly advice = '',
    options?: ErrorOptions,
  ) {
    super(message, options);
  }
}

/**
 * Gives an error the outcome `unknown` if it came after writes. The step that failed may have had
 * no effect, but the outcome describes the whole command. Returns `error` in any case.
 */
export function markIfPartial<E>(error: E, mayHaveWritten: boolean): E {
  if (!mayHaveWritten || !(error instanceof Error)) return error;
  if (error instanceof KvError)
    Object.assign(error, { advice: error.advice.replace('Nothing was changed. ', '') });
  return Object.assign(error, { outcome: 'unknown' });
}

/** Creates the error for an invalid command line. Nothing was sent to the cluster. */
export function usageError(message: string, advice = 'See --help.'): CommandFailure {
  return new CommandFailure(EXIT.usage, 'USAGE', message, advice);
}

/** Creates an error with the general exit code 1, for a command that refuses to proceed. */
export function refusalError(code: string, message: string, advice = ''): CommandFailure {
  return new CommandFailure(EXIT.error, code, message, advice);
}

export function notFoundError(message: string, advice = ''): CommandFailure {
  return new CommandFailure(EXIT.notFound, 'NOT_FOUND', message, advice);
}

/** Creates the error for a required node that is not responding or not serving requests. */
export function unavailableError(message: string, advice: string): CommandFailure {
  return new CommandFailure(EXIT.unavailable, 'UNAVAILABLE', message, advice);
}

/** Creates the error for replicas that hold different data. */
export function replicasDifferError(message: string, advice: string): CommandFailure {
  return new CommandFailure(EXIT.differs, 'DIFFERS', message, advice);
}

export function exitCodeOf(error: unknown): number {
  if (error instanceof CommandFailure) return error.exitCode;
  return (error instanceof KvError && EXIT_CODE_BY_ERROR_CODE[error.code]) || EXIT.error;
}

/**
 * For use in `catch`: returns the error if it is a KvError, and rethrows anything else, which is a
 * bug.
 */
export function requireKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  throw error;
}

/** An error as -o json and jsonl print it on stderr. Documented in cli/README.md. */
export interface ErrorView {
  readonly code: string;
  readonly message: string;
  /**
   * `none` if the operation had no effect, or `unknown` if it may have taken effect or still can.
   */
  readonly outcome: string;
  readonly retryable: boolean;
  readonly advice: string;
  readonly node?: string | undefined;
  /**
   * Set for a LINEARIZABLE write whose outcome is unknown. Pass it to `kvctl outcome` to find out.
   */
  readonly requestId?: string | undefined;
  readonly receipt?: ReceiptView | undefined;
}

export type ReceiptView = ReturnType<typeof receiptView>;

/**
 * Converts a request's receipt, which lists each replica's response, for JSON output. `coordinator`
 * is the node that executed the request. `needed` and `answered` count the replicas that had to
 * respond and that did. `shadowedBy` is a newer version of the key that hides this write.
 */
export function receiptView({ coordinator, needed, answered, replicas, shadowedBy }: Receipt) {
  return {
    coordinator,
    needed,
    answered,
    replicas: replicas.map(({ node, result, version, reason }) => ({
      node,
      result,
      version: version && formatVersion(version),
      reason: reason || undefined,
    })),
    shadowedBy: shadowedBy && formatVersion(shadowedBy),
  };
}

/**
 * Converts any thrown value to an {@link ErrorView}. An unrecognized error is reported as a bug.
 */
export function errorView(error: unknown): ErrorView {
  if (error instanceof KvError) {
    const { code, message, outcome, retryable, advice, node, requestId } = error;
    const receipt = error.receipt && receiptView(error.receipt);
    return { code, message, outcome, retryable, advice, node, requestId, receipt };
  }
  if (error instanceof CommandFailure) {
    const { code, message, outcome, advice } = error;
    return { code, message, outcome, retryable: false, advice };
  }
  if (isOutOfHandles(error))
    return systemErrorView(error, 'EMFILE', describeHandleExhaustion(), HANDLE_LIMIT_ADVICE);
  if (isSystemError(error)) {
    // Prefer "PATH: no such file or directory" to Node.js's message, which names the system call.
    const { code, message, path, errno = 0 } = error;
    const problem = getSystemErrorMap().get(errno)?.[1];
    const text = path === undefined || problem === undefined ? message : `${path}: ${problem}`;
    const advice = 'Check the path, its permissions, and the free disk space.';
    return systemErrorView(error, code, text, advice);
  }
  return {
    code: 'INTERNAL',
    message: error instanceof Error ? (error.stack ?? error.message) : String(error),
    outcome: 'unknown',
    retryable: false,
    advice:
      'This is a bug in kvctl. Please report it with the command that you ran (cluster/docs/reporting-bugs.md in the quorate package).',
  };
}

function systemErrorView(error: unknown, code: string, message: string, advice: string): ErrorView {
  // Only `markIfPartial` gives such an error an outcome.
  const { outcome = 'none' } = error as { outcome?: Outcome };
  return { code, message, outcome, retryable: false, advice };
}

/**
 * Formats an error as lines of text: what happened, whether it may have taken effect, and what to
 * do.
 */
export function formatErrorLines(view: ErrorView): string[] {
  const lines = [`error: ${view.message.split('\n').map(printable).join('\n')} [${view.code}]`];
  if (view.outcome === 'unknown')
    lines.push('  It may have taken effect, or may take effect later.');
  if (view.requestId !== undefined)
    lines.push(`  To find out, run: kvctl outcome ${view.requestId}`);
  // Before retrying, the user needs to know that nothing happened. An error that is not retryable
  // omits this line, because its advice mentions the lack of an effect where that matters.
  if (view.outcome !== 'unknown' && view.retryable) lines.push('  It had no effect.');
  if (view.receipt !== undefined) {
    // A coordinator that is cut off reports healthy replicas as unreachable, so name it.
    lines.push(`  Replicas, as seen by coordinator ${printable(view.receipt.coordinator)}:`);
    for (const replica of view.receipt.replicas) lines.push(`  ${formatReplicaLine(replica)}`);
  }
  if (view.advice !== '') lines.push(`  ${view.advice}`);
  return lines;
}

export function formatReplicaLine(replica: ReceiptView['replicas'][number]): string {
  const version = replica.version === undefined ? '' : `  ${replica.version}`;
  const reason = replica.reason === undefined ? '' : `  (${replica.reason})`;
  return printable(`${replica.node}  ${replica.result}${version}${reason}`);
}

function isSystemError(error: unknown): error is NodeJS.ErrnoException & { code: string } {
  return error instanceof Error && 'code' in error && 'syscall' in error;
}
