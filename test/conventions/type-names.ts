import type { SourceFile } from './source-tree.js';

/** Names that several exported types have. A search, or a stack trace, could mean either. */
export function sharedTypeNames(files: readonly SourceFile[]): string[] {
  const paths = new Map<string, string[]>();
  for (const { path, program } of files) {
    for (const node of program.body) {
      const declared = node.type === 'ExportNamedDeclaration' ? node.declaration : undefined;
      const isType =
        declared?.type === 'ClassDeclaration' ||
        declared?.type === 'TSInterfaceDeclaration' ||
        declared?.type === 'TSTypeAliasDeclaration';
      if (!isType) continue;
      const name = declared.id?.name ?? '';
      paths.set(name, [...(paths.get(name) ?? []), path]);
    }
  }
  return [...paths]
    .filter(([, all]) => all.length > 1)
    .map(([name, all]) => `${name}: ${all.join(', ')}`);
}
