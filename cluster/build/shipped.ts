import { readFileSync, writeFileSync } from 'node:fs';
import { join, posix } from 'node:path';

/** Captures the relative path in an import, a re-export, or a `load('…')` call (a `require`). */
const RELATIVE_IMPORT = /(?:from |import\(|import |load\()['"](\.[^'"]*\.c?js)['"]/g;

/**
 * A build step that selects the files of the npm package by writing `dist/.npmignore`. It includes
 * only the modules and type declarations that are reachable from the package's entry points, plus
 * the proto files, the bundle and the examples.
 */
export function chooseShippedFiles(dist: string): void {
  const { exports, bin } = JSON.parse(readFileSync(join(dist, '..', 'package.json'), 'utf8')) as {
    exports: Record<string, Record<string, string>>;
    bin: Record<string, string>;
  };
  // The paths of all commands, and of all exports under each condition, such as `types`.
  const entries = [bin, ...Object.values(exports)].flatMap((paths) => Object.values(paths));
  // `kvctl dev cluster` starts cluster/main.js as a process.
  const reachable = new Set([
    'cluster/main.js',
    ...entries.map((path) => posix.relative('dist', path)),
  ]);
  // Iterating over a Set also visits the entries that are added meanwhile.
  for (const file of reachable) {
    // In a declaration file, an import of `x.js` refers to `x.d.ts`.
    const isDeclaration = /\.d\.c?ts$/.test(file);
    for (const [, path = ''] of readFileSync(join(dist, file), 'utf8').matchAll(RELATIVE_IMPORT))
      reachable.add(
        posix.join(file, '..', isDeclaration ? path.replace(/(c?)js$/, 'd.$1ts') : path),
      );
  }
  const includePatterns = ['proto/*', 'bundle/**', 'src/client/examples/**/*.js', ...reachable].map(
    (file) => `!/${file}`,
  );
  writeFileSync(
    join(dist, '.npmignore'),
    // Ignores everything, re-includes folders so that npm looks inside them, re-includes the chosen
    // files, and finally ignores source maps and caches again.
    ['*', '!*/', ...includePatterns, '*.map', '*.cache*'].join('\n'),
  );
}
