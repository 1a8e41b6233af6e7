// Tests the file in which the local cluster script remembers its nodes and their processes. A "run"
// is one invocation of the script.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import {
  newState,
  readState,
  STATE_FILE,
  withNodeRecord,
  writeState,
} from '../../../cluster/state/state.js';
import { LOCK_FILE, withStateLock } from '../../../cluster/state/state-lock.js';
import { tempFolder } from '../../support/temp-folder.js';

let folder = '';

beforeEach(() => {
  folder = tempFolder();
});

describe('the state file', () => {
  test('is read as it was written, and no temporary file remains', () => {
    const process = { pid: 12, startTime: '34', token: 'ab' };
    const state = withNodeRecord(newState({ nodeCount: 3, basePort: 7101 }), 'n2', {
      process,
      ended: null,
    });
    expect(readState(folder)).toBeUndefined();
    writeState(folder, state);
    expect(readState(folder)).toEqual(state);
    expect(readdirSync(folder)).toEqual([STATE_FILE]);
  });

  test.each([
    ['cut short', '{"format": 1, "nodeC'],
    ['in a later format', '{"format": 2, "nodeCount": 3, "basePort": 7101, "nodes": {}}'],
    [
      'unsafe, with a process id that would signal a whole group',
      '{"format": 1, "nodeCount": 3, "basePort": 7101, "nodes": {"n1": {"process": {"pid": -1, "startTime": "", "token": ""}, "ended": null}}}',
    ],
  ])('is refused and left unchanged if it is %s', (_, text) => {
    const file = join(folder, STATE_FILE);
    writeFileSync(file, text);
    expect(() => readState(folder)).toThrow(/is damaged, or was not written by this script/);
    expect(readFileSync(file, 'utf8')).toBe(text);
  });
});

describe('the lock on the state file', () => {
  test('lets only one run work at a time, also after a failure', async () => {
    let atWork = 0;
    let most = 0;
    const work = async (): Promise<void> => {
      most = Math.max(most, ++atWork);
      await Promise.resolve();
      atWork--;
    };
    const failing = withStateLock(folder, () => Promise.reject(new Error('of the work')));
    await expect(failing).rejects.toThrow('of the work');
    await Promise.all([1, 2, 3].map(() => withStateLock(folder, work)));
    expect(most).toBe(1);
    expect(readdirSync(folder)).toEqual([]);
  });

  test('is taken over from a killed run, even if another process has its id now', async () => {
    const dead = { pid: process.pid, startTime: 'of another process' };
    writeFileSync(join(folder, LOCK_FILE), JSON.stringify(dead));
    await expect(withStateLock(folder, () => Promise.resolve('done'))).resolves.toBe('done');
    expect(readdirSync(folder)).toEqual([]);
  });
});
