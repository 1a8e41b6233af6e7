import { vi } from 'vitest';

/**
 * Raises the timeout of this file's tests. The tests in this folder also run without
 * vitest.config.ts, and vitest's default of 5 seconds would fail them on a busy machine.
 */
export function allowSlowTests(): void {
  vi.setConfig({ testTimeout: 300_000 });
}
