import { posix } from 'node:path';
import { requestOf } from './imports.js';
import { walk, type SourceFile } from './source-tree.js';

/**
 * Finds import cycles, types included, with one line for each group of files. No file in a cycle
 * can be understood alone.
 */
export function circleViolations(files: readonly SourceFile[]): string[] {
  const imports = new Map(files.map((file) => [file.path, ownImports(file)]));
  const reachable = new Map([...imports.keys()].map((path) => [path, reachedFrom(path, imports)]));
  const groups = [...reachable].map(([path, reached]) =>
    [...reached].filter((other) => reachable.get(other)?.has(path) === true).sort(),
  );
  const circles = groups.filter((group) => group.length > 0).map((group) => group.join(' <-> '));
  return [...new Set(circles)];
}

function ownImports({ path, program }: SourceFile): string[] {
  const targets: string[] = [];
  walk(program, (node) => {
    const request = requestOf(node);
    if (typeof request !== 'string' || !request.startsWith('.')) return;
    targets.push(posix.join(posix.dirname(path), request).replace(/\.js$/, '.ts'));
  });
  return targets;
}

/** What a file needs, directly or through others. */
function reachedFrom(from: string, imports: ReadonlyMap<string, readonly string[]>): Set<string> {
  const reached = new Set<string>();
  const left = [from];
  for (let path = left.pop(); path !== undefined; path = left.pop()) {
    for (const target of imports.get(path) ?? []) {
      if (!imports.has(target) || reached.has(target)) continue;
      reached.add(target);
      left.push(target);
    }
  }
  return reached;
}
