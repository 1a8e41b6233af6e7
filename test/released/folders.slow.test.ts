import { describe } from 'vitest';
import { testFoldersOf } from './folder-suite.js';
import { RELEASES } from './releases.js';

// The releases between those of folders.test.ts.
describe.each(RELEASES.slice(1, -1))('the data folders that three nodes of %s left', testFoldersOf);
