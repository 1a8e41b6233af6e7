// Process ids are reused, so the local cluster script must not signal a process by its id alone. It
// also compares the start time, and a random token that it has put into the process's environment.
// A process that does not match counts as `gone`.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { describe, expect, onTestFinished, test } from 'vitest';
import {
  conditionOf,
  hasExited,
  parseProcStat,
  inspectProcess,
  inspectSpawnedProcess,
  signalOwnProcess,
  TOKEN_VARIABLE,
  type ProcessInfo,
} from '../../../cluster/state/own-process.js';

const identity = { pid: 4242, startTime: '1000', token: 'a1b2' };
const itself: ProcessInfo = { startTime: '1000', condition: 'running', token: 'a1b2' };

describe('a process that the cluster script has started', () => {
  test('is recognized if its start time and token match', () => {
    expect(conditionOf(identity, itself)).toBe('running');
    expect(conditionOf(identity, { ...itself, condition: 'paused' })).toBe('paused');
  });

  test.each<[string, ProcessInfo | undefined]>([
    ['no process has the id', undefined],
    ['nothing is left of it but its exit code', { ...itself, condition: 'zombie' }],
    ['the id was given to a process that started later', { ...itself, startTime: '1001' }],
    ['after a reboot, a process started at the same tick', { ...itself, token: undefined }],
    ['another cluster started it', { ...itself, token: 'c3d4' }],
  ])('counts as gone when %s', (_, seen) => {
    expect(conditionOf(identity, seen)).toBe('gone');
  });
});

test('a process name with spaces and brackets does not shift the fields of /proc/PID/stat', () => {
  const rest = Array.from({ length: 48 }, (_, index) => String(index + 5));
  // `rest` begins with field 5, so this is field 22, the start time.
  rest[17] = '987654';
  expect(parseProcStat(`17 (a (b) c) T 1 ${rest.join(' ')}\n`)).toEqual({
    startTime: '987654',
    condition: 'paused',
  });
});

// R is running, and Z is a zombie. A zombie's other threads may still be running.
test.each([
  { state: 'R', threads: 7, expected: false },
  { state: 'Z', threads: 2, expected: false },
  { state: 'Z', threads: 1, expected: true },
])(
  'for a killed process in state $state with $threads threads, hasExited is $expected',
  ({ state, threads, expected }) => {
    // Field 3 is the state, field 20 the number of threads, and field 22 the start time.
    const stat = `4242 (node) ${state} ${'0 '.repeat(16)}${threads} 0 ${identity.startTime} 0`;
    expect(hasExited(identity, { ...parseProcStat(stat), token: undefined })).toBe(expected);
  },
);

test('a process with another token gets no signal', async () => {
  const child = spawn(process.execPath, ['-e', 'setInterval(() => {}, 1000)'], {
    env: { ...process.env, [TOKEN_VARIABLE]: 'ours' },
  });
  try {
    const pid = child.pid ?? 0;
    const seen = inspectSpawnedProcess(pid);
    expect(seen).toMatchObject({ token: 'ours', condition: 'running' });
    const startTime = seen?.startTime ?? '';
    expect(signalOwnProcess({ pid, startTime, token: 'theirs' }, 'SIGKILL')).toBe('gone');
    expect(signalOwnProcess({ pid, startTime: `${startTime}0`, token: 'ours' }, 'SIGKILL')).toBe(
      'gone',
    );
    expect(inspectProcess(pid)).toBeDefined();
    expect(child.signalCode).toBeNull();

    expect(signalOwnProcess({ pid, startTime, token: 'ours' }, 'SIGTERM')).toBe('sent');
    await once(child, 'exit');
    expect(child.signalCode).toBe('SIGTERM');
    expect(signalOwnProcess({ pid, startTime, token: 'ours' }, 'SIGTERM')).toBe('gone');
  } finally {
    child.kill('SIGKILL');
  }
});

test.runIf(process.platform === 'linux')(
  'a process stays ours while it executes itself again, as a node does',
  () => {
    // A shell that replaces itself with the same command, endlessly.
    const script = 'exec sh -c "$0" "$0"';
    const child = spawn('sh', ['-c', script, script], {
      env: { ...process.env, [TOKEN_VARIABLE]: 'ours' },
    });
    onTestFinished(() => void child.kill('SIGKILL'));
    const pid = child.pid ?? 0;
    const ours = { pid, startTime: inspectSpawnedProcess(pid)?.startTime ?? '', token: 'ours' };
    for (let i = 0; i < 1_000; i++) expect(signalOwnProcess(ours, 'SIGCONT')).toBe('sent');
  },
);
