import { expect } from 'vitest';

/**
 * Makes `expect` compare bytes by content only, because the same bytes may come as a Buffer or as a
 * plain view. setup.ts calls this. So do the tests of unit/core that need it, which also run
 * without vitest.config.ts.
 */
export function compareBytesByContent(): void {
  expect.addEqualityTesters([
    (a: unknown, b: unknown): boolean | undefined =>
      a instanceof Uint8Array && b instanceof Uint8Array ? Buffer.compare(a, b) === 0 : undefined,
  ]);
}
