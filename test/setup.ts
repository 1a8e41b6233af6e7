import { afterAll, expect } from 'vitest';
import { ROOT } from './support/paths.js';
import { removeTempFolders } from './support/temp-folder.js';

// Tests name files relative to the repository, and an editor may start vitest in another folder.
process.chdir(ROOT);

// Bytes are compared by content only: the same bytes may come as a Buffer or as a plain view.
expect.addEqualityTesters([
  (a: unknown, b: unknown): boolean | undefined =>
    a instanceof Uint8Array && b instanceof Uint8Array ? Buffer.compare(a, b) === 0 : undefined,
]);

afterAll(removeTempFolders);
