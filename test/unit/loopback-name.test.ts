// A node warns if its host name resolves only to loopback, although a member is on another machine.

import { expect, test, vi } from 'vitest';
import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import { silentLog } from '../../src/io/ports/log.js';
import { LoopbackNameCheck } from '../../src/node/loopback-name.js';

/** The fake DNS. db1 is this machine, and db2 is another. */
const HOSTS: Record<string, string[]> = {
  db1: ['127.0.1.1'],
  db2: ['203.0.113.2'],
  six: ['::1'],
  both: ['127.0.1.1', '203.0.113.1'],
  localhost: ['127.0.0.1'],
  '127.0.0.1': ['127.0.0.1'],
};

const resolve = async (name: string) => HOSTS[name] ?? [];

function createCheck(host: string) {
  const warn = vi.fn<() => void>();
  return { warn, check: new LoopbackNameCheck({ host, port: 1 }, { ...silentLog, warn }, resolve) };
}

// The node's host, another member's address, and the reported address, or '' for no problem.
test.each([
  ['db1', 'db2:1', '127.0.1.1:1'],
  ['db1', 'unknown:1', '127.0.1.1:1'],
  ['six', 'db2:1', '[::1]:1'],
  ['db1', 'db1:2', ''],
  ['db1', 'localhost:2', ''],
  ['db1', NO_ADDRESS, ''],
  ['both', 'db2:1', ''],
  ['localhost', 'db2:1', ''],
  ['127.0.0.1', 'db2:1', ''],
])(
  'a node that listens on %s, with a member at %s, reports the loopback address "%s"',
  async (host, address, expected) => {
    const { check, warn } = createCheck(host);
    await check.update([{ address: `${host}:1` }, { address }]);
    expect(check.address).toBe(expected);
    expect(warn).toHaveBeenCalledTimes(expected === '' ? 0 : 1);
  },
);

test('the report follows the latest member list, with one warning', async () => {
  const { check, warn } = createCheck('db1');
  const alone = [{ address: 'db1:1' }];
  const grown = [...alone, { address: 'db2:1' }];
  for (const members of [alone, grown, grown]) await check.update(members);
  expect(check.address).toBe('127.0.1.1:1');
  // Of two concurrent updates, the later one counts.
  await Promise.all([check.update(grown), check.update(alone)]);
  expect(check.address).toBe('');
  expect(warn).toHaveBeenCalledOnce();
});
