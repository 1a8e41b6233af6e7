// Turns an error that no caller can receive into a process warning, without flooding the log.

import { KvError } from '../../core/errors.js';
import { isError } from '../../core/realms.js';
import { formatThrown, listCauses } from './format-thrown.js';

/** A connection or a node. Each has its own limit of warnings, measured on its monotonic clock. */
export interface WarningOwner {
  nowMs(): number;
}

/** How long a warning suppresses those of its kind. */
const QUIET_MS = 60_000;
/** The most warnings of one owner within `QUIET_MS`. */
const MAX_KINDS = 20;
const MAX_MESSAGE_LENGTH = 2_000;
const MAX_STACK_LENGTH = 8_000;

/** The latest warning of each kind, oldest first. */
const recentWarnings = new WeakMap<WarningOwner, Map<string, { atMs: number; omitted: number }>>();

/**
 * Emits `${subject}${place}: ERROR`, with the error's stack. Errors are of one kind if they have the
 * same `subject` and type, and come from the same line. Never throws.
 */
export function warnOfError(
  owner: WarningOwner,
  subject: string,
  thrown: unknown,
  place = '',
): void {
  const { origin, lines } = describe(thrown);
  const omitted = admit(owner, `${subject}\n${origin}`);
  if (omitted === undefined) return;
  const count = omitted === 0 ? '' : ` Omitted since the last warning: ${omitted}.`;
  process.emitWarning(`${subject}${place}: ${formatThrown(thrown, MAX_MESSAGE_LENGTH)}`, {
    type: 'QuorateWarning',
    code: 'QUORATE_BACKGROUND_ERROR',
    detail: [...lines, `This error is shown at most once a minute.${count}`].join('\n'),
  });
}

/** Whether `thrown` only shows that the code has obeyed its `signal`, or met a closed connection. */
export function isResponseToAbort(thrown: unknown, signal: AbortSignal): boolean {
  if (!signal.aborted) return false;
  try {
    return listCauses(thrown).some(
      (link) =>
        link === signal.reason ||
        (link instanceof KvError && (link.code === 'CANCELLED' || link.code === 'UNAVAILABLE')) ||
        (link as Error | undefined)?.name === 'AbortError',
    );
  } catch {
    return false;
  }
}

/** Whether a request of the SDK has failed in a way that the SDK's own retries can overcome. */
export function isRetryable(error: unknown): boolean {
  return error instanceof KvError && error.retryable;
}

/** Returns how many warnings of this kind were omitted, or undefined if this one must be too. */
function admit(owner: WarningOwner, kind: string): number | undefined {
  let recent = recentWarnings.get(owner);
  if (recent === undefined) recentWarnings.set(owner, (recent = new Map()));
  const nowMs = owner.nowMs();
  const latest = recent.get(kind);
  if (latest && nowMs - latest.atMs < QUIET_MS) return void latest.omitted++;
  recent.delete(kind);
  for (const [oldest, { atMs }] of recent) {
    if (recent.size < MAX_KINDS) break;
    if (nowMs - atMs < QUIET_MS) return undefined;
    recent.delete(oldest);
  }
  recent.set(kind, { atMs: nowMs, omitted: 0 });
  return latest?.omitted ?? 0;
}

/** Returns the lines to show below the message, and a text that identifies the error's kind. */
function describe(thrown: unknown): { origin: string; lines: string[] } {
  let origin = '';
  const lines: string[] = [];
  try {
    for (const [index, error] of listCauses(thrown).filter(isError).entries()) {
      const frames = String(error.stack).match(/^ +at .*$/gm) ?? [];
      const ownFrame = frames.find((frame) => !/[ (]node:/.test(frame)) ?? '';
      origin += `${error.name} ${String((error as { code?: unknown }).code)} ${ownFrame}\n`;
      if (index > 0 && frames.length > 0) lines.push(`Caused by ${error.name}`);
      if (frames.length > 0) lines.push(frames.join('\n').slice(0, MAX_STACK_LENGTH));
    }
    if (thrown instanceof KvError) lines.push(thrown.advice);
  } catch {
    lines.push('The stack cannot be shown.');
  }
  return { origin, lines };
}
