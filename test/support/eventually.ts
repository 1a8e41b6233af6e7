import { setTimeout as sleep } from 'node:timers/promises';

/** Only a condition that never holds should reach this, not one on a slow machine. */
const DEFAULT_TIMEOUT_MS = 120_000;
const POLL_MS = 25;

/** Polls until `holds` returns true. Fails with `what` after `timeoutMs`. */
export async function eventually(
  what: string,
  holds: () => boolean | Promise<boolean>,
  timeoutMs = DEFAULT_TIMEOUT_MS,
): Promise<void> {
  const deadline = performance.now() + timeoutMs;
  while (!(await holds())) {
    if (performance.now() > deadline) throw new Error(`not within ${timeoutMs} ms: ${what}`);
    await sleep(POLL_MS);
  }
}
