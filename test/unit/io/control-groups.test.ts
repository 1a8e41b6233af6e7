// The memory limits that Linux control groups (cgroups) set. Above `hardBytes` the process is
// killed, and above `highBytes` it is throttled.

import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { readGroupMemoryLimits } from '../../../src/io/control-groups.js';
import { tempFolder } from '../../support/temp-folder.js';

// How a line of `mountinfo` ends for each version of control groups: type, source and options.
const V1_MOUNT = 'cgroup cgroup rw,cpu,memory';
const V2_MOUNT = 'cgroup2 cgroup2 rw,nsdelegate';
const OTHER_MOUNTS = `27 1 8:1 / / rw - ext4 /dev/sda1 rw
37 27 0:33 / /missing/pids rw shared:4 - cgroup cgroup rw,pids
`;

/**
 * Mocks a mount of the group `root` with these files, and returns `[hardBytes, highBytes]`.
 * `groups` is the content of `/proc/self/cgroup`.
 */
function limitsOf(groups: string, type: string, root: string, files: Record<string, string>) {
  // The space in the name tests the escapes of `mountinfo`.
  const mountPoint = join(tempFolder(), 'control groups');
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(mountPoint, path)), { recursive: true });
    writeFileSync(join(mountPoint, path), `${text}\n`);
  }
  const fields = [root, mountPoint].map((path) =>
    path.replaceAll('\\', '\\134').replaceAll(' ', '\\040'),
  );
  const mounts = `40 27 0:36 ${fields.join(' ')} rw shared:9 - ${type}\n${OTHER_MOUNTS}`;
  const { hardBytes, highBytes } = readGroupMemoryLimits(`${groups}\n`, mounts);
  return [hardBytes, highBytes];
}

test('on v2, the lowest limit of a group and its parents counts, and not that of a sibling', () => {
  const files = {
    'db.slice/memory.max': '700',
    'db.slice/memory.high': '600',
    'db.slice/a.service/memory.max': 'max',
    'db.slice/a.service/memory.high': 'max',
    'db.slice/b.service/memory.max': '500',
    'db.slice/b.service/memory.high': '650',
  };
  expect(limitsOf('0::/db.slice/a.service', V2_MOUNT, '/', files)).toEqual([700, 600]);
  expect(limitsOf('0::/db.slice/b.service', V2_MOUNT, '/', files)).toEqual([500, 600]);
});

test('on v2, memory.high is no hard limit', () => {
  const files = { 'memory.max': 'max', 'memory.high': '300' };
  expect(limitsOf('0::/', V2_MOUNT, '/', files)).toEqual([Infinity, 300]);
});

test("on v1, a parent's limit counts even if the parent is hidden, and a reservation does not", () => {
  const root = String.raw`/machine.slice/db\x2d1:a`;
  const files = {
    // The kernel's value for "no limit".
    'memory.limit_in_bytes': '9223372036854771712',
    'memory.soft_limit_in_bytes': '100',
    'memory.stat': 'cache 5\nhierarchical_memory_limit 700\nhierarchical_memsw_limit 900',
  };
  const groups = `5:pids:/other\n4:cpu,memory:${root}\n0::/other`;
  expect(limitsOf(groups, V1_MOUNT, root, files)).toEqual([700, Infinity]);
});

test("on v1, a group's own limit counts if memory.stat is missing", () => {
  const files = { 'db/memory.limit_in_bytes': '500' };
  expect(limitsOf('4:memory:/db', V1_MOUNT, '/', files)).toEqual([500, Infinity]);
});

test.each([
  ['outside the namespace of the process', '0::/../other', '/'],
  ['that is not below the mounted group', '0::/database', '/data'],
  ['that is unknown, as on other systems', '', '/'],
])('a group %s has no limit', (_, groups, root) => {
  expect(limitsOf(groups, V2_MOUNT, root, { 'memory.max': '500' })).toEqual([Infinity, Infinity]);
});
