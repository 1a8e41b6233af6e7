import { takeCoverage } from 'node:v8';
import { afterAll, expect } from 'vitest';

// Bytes are compared by content only: the same bytes may come as a Buffer or as a plain view.
expect.addEqualityTesters([
  (a: unknown, b: unknown): boolean | undefined =>
    a instanceof Uint8Array && b instanceof Uint8Array ? Buffer.compare(a, b) === 0 : undefined,
]);

// Vitest kills its workers, so they cannot write their coverage at exit. Without c8 this does nothing.
afterAll(() => takeCoverage());
