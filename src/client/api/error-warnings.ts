// Turns an error that no caller can receive into a process warning, without flooding the log.

import { KvError } from '../../core/errors.js';
import { isError } from '../../core/realms.js';
import { formatThrown, listCauses } from './format-thrown.js';

/** A connection or a node. Each has its own limit of warnings, measured on its monotonic clock. */
export interface WarningOwner {
  nowMs(): number;
}

/** How long a warning suppresses further warnings of the same kind. */
const QUIET_MS = 60_000;
/** The most kinds of errors that one owner tracks. Any further kinds share one limit. */
const MAX_KINDS = 20;
const MAX_MESSAGE_LENGTH = 2_000;
const MAX_STACK_LENGTH = 8_000;

interface LatestWarning {
  atMs: number;
  /** How many errors of its kind were omitted since. */
  omitted: number;
}

interface RecentWarnings {
  readonly kinds: Map<string, LatestWarning>;
  /** Shared by all kinds that do not fit into `kinds`. */
  readonly otherKinds: LatestWarning;
}

const recentWarnings = new WeakMap<WarningOwner, RecentWarnings>();

/**
 * Emits `${subject}${place}: ERROR`, with the error's stack. Errors are of one kind if they have
 * the same `subject` and type, and come from the same line. `place` adds detail that does not
 * affect the kind. Never throws.
 */
export function warnOfError(
  owner: WarningOwner,
  subject: string,
  thrown: unknown,
  place = '',
): void {
  const { signature, lines } = describe(thrown);
  const nowMs = owner.nowMs();
  const { kinds, otherKinds } = getRecentWarnings(owner);
  const latest = findLatest(kinds, `${subject}\n${signature}`, nowMs) ?? otherKinds;
  if (nowMs - latest.atMs < QUIET_MS) return void latest.omitted++;
  const limit =
    latest === otherKinds
      ? `Over ${MAX_KINDS} kinds of errors occur, so further errors are omitted for a minute.`
      : 'This error is shown at most once a minute.';
  const count = latest.omitted === 0 ? '' : ` Omitted since the last warning: ${latest.omitted}.`;
  latest.atMs = nowMs;
  latest.omitted = 0;
  process.emitWarning(`${subject}${place}: ${formatThrown(thrown, MAX_MESSAGE_LENGTH)}`, {
    type: 'QuorateWarning',
    code: 'QUORATE_BACKGROUND_ERROR',
    detail: [...lines, limit + count].join('\n'),
  });
}

/**
 * Whether application code threw only because `signal` was aborted: `thrown` or one of its causes
 * is the signal's reason, a cancellation, or the error of a closed connection.
 */
export function isResponseToAbort(thrown: unknown, signal: AbortSignal): boolean {
  if (!signal.aborted) return false;
  try {
    return listCauses(thrown).some(
      (error) =>
        error === signal.reason ||
        (error instanceof KvError &&
          (error.code === 'CANCELLED' || error.code === 'UNAVAILABLE')) ||
        (error as Error | undefined)?.name === 'AbortError',
    );
  } catch {
    return false;
  }
}

/** Whether a request of the SDK has failed in a way that the SDK's own retries can overcome. */
export function isRetryable(error: unknown): boolean {
  return error instanceof KvError && error.retryable;
}

function getRecentWarnings(owner: WarningOwner): RecentWarnings {
  let recent = recentWarnings.get(owner);
  if (recent === undefined) {
    recent = { kinds: new Map(), otherKinds: { atMs: -Infinity, omitted: 0 } };
    recentWarnings.set(owner, recent);
  }
  return recent;
}

/** Returns the entry of `kind`, and adds it if necessary. Returns undefined if there is no room. */
function findLatest(
  kinds: Map<string, LatestWarning>,
  kind: string,
  nowMs: number,
): LatestWarning | undefined {
  let latest = kinds.get(kind);
  if (latest !== undefined) return latest;
  if (kinds.size === MAX_KINDS) {
    const expired = [...kinds].find(([, { atMs }]) => nowMs - atMs >= QUIET_MS);
    if (expired === undefined) return undefined;
    kinds.delete(expired[0]);
  }
  latest = { atMs: -Infinity, omitted: 0 };
  kinds.set(kind, latest);
  return latest;
}

/** Returns the lines to show below the message, and a text that identifies the error's kind. */
function describe(thrown: unknown): { signature: string; lines: string[] } {
  let signature = '';
  const lines: string[] = [];
  try {
    for (const [index, error] of listCauses(thrown).filter(isError).entries()) {
      const frames = String(error.stack).match(/^ +at .*$/gm) ?? [];
      const ownFrame = frames.find((frame) => !/[ (]node:/.test(frame)) ?? '';
      signature += `${error.name} ${String((error as { code?: unknown }).code)} ${ownFrame}\n`;
      if (index > 0 && frames.length > 0) lines.push(`Caused by ${error.name}`);
      if (frames.length > 0) lines.push(frames.join('\n').slice(0, MAX_STACK_LENGTH));
    }
    if (thrown instanceof KvError) lines.push(thrown.advice);
  } catch {
    lines.push('The stack cannot be shown.');
  }
  return { signature, lines };
}
