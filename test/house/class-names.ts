import type { SourceFile } from './source-tree.js';

/** Names that several exported classes have. A search, or a stack trace, could mean either. */
export function sharedClassNames(files: readonly SourceFile[]): string[] {
  const paths = new Map<string, string[]>();
  for (const { path, program } of files) {
    for (const node of program.body) {
      if (node.type !== 'ExportNamedDeclaration' || node.declaration?.type !== 'ClassDeclaration')
        continue;
      const name = node.declaration.id?.name ?? '';
      paths.set(name, [...(paths.get(name) ?? []), path]);
    }
  }
  return [...paths]
    .filter(([, all]) => all.length > 1)
    .map(([name, all]) => `${name}: ${all.join(', ')}`);
}
