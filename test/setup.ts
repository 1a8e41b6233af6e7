import { afterAll } from 'vitest';
import { watchAssertions } from './support/assertions.js';
import { compareBytesByContent } from './support/equal-bytes.js';
import { ROOT } from './support/paths.js';
import { removeTempFolders } from './support/temp-folder.js';

// Tests name files relative to the repository, and an editor may start vitest in another folder.
process.chdir(ROOT);

compareBytesByContent();
watchAssertions();

afterAll(removeTempFolders);
