import { readFileSync, writeFileSync } from 'node:fs';
import { join, posix } from 'node:path';

const RELATIVE_IMPORT = /(?:from |import\(|import |load\()['"](\.[^'"]*\.c?js)['"]/g;

/**
 * Writes the .npmignore of `dist`. Of the compiled files, the package gets only the modules that a
 * program can load, the declarations that a type checker can reach, and the examples.
 */
export function chooseShippedFiles(dist: string): void {
  const { exports, bin } = JSON.parse(readFileSync(join(dist, '..', 'package.json'), 'utf8')) as {
    exports: Record<string, Record<string, string>>;
    bin: Record<string, string>;
  };
  const entries = [bin, ...Object.values(exports)].flatMap((paths) => Object.values(paths));
  // `kvctl dev cluster` starts cluster/main.js as a process.
  const reached = new Set(['cluster/main.js', ...entries.map((to) => posix.relative('dist', to))]);
  for (const file of reached) {
    const isDeclaration = /\.d\.c?ts$/.test(file);
    for (const [, to = ''] of readFileSync(join(dist, file), 'utf8').matchAll(RELATIVE_IMPORT))
      reached.add(posix.join(file, '..', isDeclaration ? to.replace(/(c?)js$/, 'd.$1ts') : to));
  }
  const kept = ['proto/*', 'bundle/**', 'src/client/examples/**/*.js', ...reached].map(
    (file) => `!/${file}`,
  );
  writeFileSync(join(dist, '.npmignore'), ['*', '!*/', ...kept, '*.map', '*.cache*'].join('\n'));
}
