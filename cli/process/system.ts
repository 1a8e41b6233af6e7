// Helpers for files and processes, shared by kvctl and the cluster script.
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

/** Undefined if `action` throws. With `code`, an error that has another code is thrown on. */
export function unlessFails<T>(action: () => T, code?: string): T | undefined {
  try {
    return action();
  } catch (error) {
    if (code === undefined || (error as NodeJS.ErrnoException).code === code) return undefined;
    throw error;
  }
}

export function readIfThere(file: string): string | undefined {
  return unlessFails(() => readFileSync(file, 'utf8'), 'ENOENT');
}

/** Asks `holds` every `everyMs` until it is true. False if `limitMs` passes first. */
export async function holdsWithin(
  limitMs: number,
  everyMs: number,
  holds: () => boolean | Promise<boolean>,
): Promise<boolean> {
  const untilMs = performance.now() + limitMs;
  while (!(await holds())) {
    if (performance.now() >= untilMs) return false;
    await sleep(everyMs);
  }
  return true;
}

/** The fields of /proc/PID/stat from the third on. The second may contain spaces and parentheses. */
export function procStatFields(stat: string): string[] {
  return stat.slice(stat.lastIndexOf(')') + 2).split(' ');
}
