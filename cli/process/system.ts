// Helpers for files and processes, shared by kvctl and the cluster script.
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

/**
 * Returns the result of `action`, or undefined if it throws. If `code` is given, errors with any
 * other code are rethrown.
 */
export function tryOrUndefined<T>(action: () => T, code?: string): T | undefined {
  try {
    return action();
  } catch (error) {
    if (code === undefined || (error as NodeJS.ErrnoException).code === code) return undefined;
    throw error;
  }
}

export function readFileIfExists(file: string): string | undefined {
  return tryOrUndefined(() => readFileSync(file, 'utf8'), 'ENOENT');
}

/**
 * Polls `condition` every `intervalMs` until it is true. Returns false if `timeoutMs` passes first.
 */
export async function pollUntil(
  timeoutMs: number,
  intervalMs: number,
  condition: () => boolean | Promise<boolean>,
): Promise<boolean> {
  const deadlineMs = performance.now() + timeoutMs;
  while (!(await condition())) {
    if (performance.now() >= deadlineMs) return false;
    await sleep(intervalMs);
  }
  return true;
}

/**
 * Splits the text of /proc/PID/stat into fields, starting with the third (the process state). The
 * second field, the command name, is skipped because it may contain spaces and parentheses.
 */
export function parseProcStatFields(stat: string): string[] {
  return stat.slice(stat.lastIndexOf(')') + 2).split(' ');
}
