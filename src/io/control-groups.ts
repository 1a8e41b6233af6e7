// Reads the memory limits that Linux control groups (cgroup v1 or v2) put on a process. Groups form
// a tree of folders in a mounted file system, and each group's limits are files in its folder.

import { readFileSync } from 'node:fs';
import { join } from 'node:path/posix';

/** The lowest limits of a group and its parents. Each is `Infinity` if there is none. */
export interface GroupMemoryLimits {
  /** Beyond this, the kernel kills a process. */
  readonly hardBytes: number;
  /** Beyond this, the kernel only slows the group down (v2's `memory.high`). */
  readonly highBytes: number;
}

/** `groups` and `mounts` are the contents of `/proc/self/cgroup` and `/proc/self/mountinfo`. */
export function readGroupMemoryLimits(groups: string, mounts: string): GroupMemoryLimits {
  // A line is `id:controllers:path`. Version 1 has a line that names the memory controller. Version
  // 2 has a single line, which begins with `0::`.
  const v1Path = /^\d+:(?:[^:\n]*,)?memory(?:,[^:\n]*)?:(.*)$/m.exec(groups)?.[1];
  if (v1Path !== undefined) {
    // The group's own folder is enough. Its `memory.stat` has the lowest limit of its parents,
    // including those that a container cannot see.
    const own = listFolders(v1Path, mounts, / - cgroup \S+ (?:\S*,)?memory(?:,|$)/).slice(-1);
    const hardBytes = Math.min(
      readLowest(own, 'memory.limit_in_bytes'),
      readLowest(own, 'memory.stat', /^hierarchical_memory_limit (\d+)$/m),
    );
    return { hardBytes, highBytes: Infinity };
  }
  const v2Path = /^0::(.*)$/m.exec(groups)?.[1];
  const folders = v2Path === undefined ? [] : listFolders(v2Path, mounts, / - cgroup2 /);
  return {
    hardBytes: readLowest(folders, 'memory.max'),
    highBytes: readLowest(folders, 'memory.high'),
  };
}

/**
 * Returns the folders of the group's visible parents from the top down, and then its own.
 * `fileSystem` matches the lines of `mounts` whose file system type may contain the group.
 */
function listFolders(groupPath: string, mounts: string, fileSystem: RegExp): string[] {
  const names = splitPath(groupPath);
  // The last mount of a folder hides the earlier ones.
  for (const line of mounts.split('\n').toReversed()) {
    if (!fileSystem.test(line)) continue;
    // The fourth field is the group that is mounted, and the fifth is where.
    const [root = '', mountPoint = ''] = line.split(' ').slice(3).map(unescapeField);
    const rootNames = splitPath(root);
    const below = names.slice(rootNames.length);
    // A path has `..` if the group lies outside the process's cgroup namespace.
    if (rootNames.some((name, at) => name !== names[at]) || below.includes('..')) continue;
    return [mountPoint, ...below.map((_, at) => join(mountPoint, ...below.slice(0, at + 1)))];
  }
  return [];
}

function splitPath(path: string): string[] {
  return path.split('/').filter((name) => name !== '');
}

/** `mountinfo` has spaces and backslashes as octal escapes. */
function unescapeField(field: string): string {
  return field.replaceAll(/\\([0-7]{3})/g, (_, code: string) =>
    String.fromCharCode(Number.parseInt(code, 8)),
  );
}

/** Returns the lowest number that `pattern` captures in this file of any folder, or Infinity. */
function readLowest(folders: readonly string[], file: string, pattern = /^(\d+)$/m): number {
  let lowest = Infinity;
  for (const folder of folders) {
    try {
      const text = readFileSync(join(folder, file), 'utf8');
      lowest = Math.min(lowest, Number(pattern.exec(text)?.[1] ?? Infinity));
    } catch {
      // The root group has no such file, nor has a group without the memory controller.
    }
  }
  return lowest;
}
