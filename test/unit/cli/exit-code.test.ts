import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import {
  CommandFailure,
  formatErrorLines,
  errorView,
  exitCodeOf,
  usageError,
} from '../../../cli/output/failure.js';
import { KvError, type ErrorCode } from '../../../src/core/errors.js';

describe('the exit code', () => {
  test.each([
    // 1: any other error, 2: wrong usage, 5: unavailable, 6: timed out, 7: refused or incompatible.
    ['INVALID_ARGUMENT', 2],
    ['NO_QUORUM', 5],
    ['UNAVAILABLE', 5],
    ['QUARANTINED', 5],
    ['TIMED_OUT', 6],
    ['WRONG_CLUSTER', 7],
    ['INCOMPATIBLE', 7],
    ['FORBIDDEN', 7],
    ['UNAUTHENTICATED', 7],
    ['STORE_FAILED', 1],
    ['INTERNAL', 1],
  ] as const satisfies readonly (readonly [ErrorCode, number])[])('of %s is %d', (code, exit) => {
    expect(exitCodeOf(new KvError(code, 'x'))).toBe(exit);
  });

  test('of a CommandFailure is its own, and that of an unknown error is 1', () => {
    expect(exitCodeOf(usageError('x'))).toBe(2);
    expect(exitCodeOf(new CommandFailure(8, 'DIFFERS', 'x'))).toBe(8);
    expect(exitCodeOf(new TypeError('x'))).toBe(1);
  });
});

describe('an error', () => {
  const error = new KvError('NO_QUORUM', 'QUORUM needs 2 of 3 replicas, 1 answered', {
    outcome: 'unknown',
    receipt: {
      coordinator: 'n1',
      needed: 2,
      answered: 1,
      replicas: [
        { node: 'n1', result: 'ok' },
        { node: 'n2', result: 'unreachable', reason: 'down' },
      ],
    },
  });

  test('tells people what happened, whether it may have taken effect, and what to do', () => {
    expect(formatErrorLines(errorView(error))).toEqual([
      'error: QUORUM needs 2 of 3 replicas, 1 answered [NO_QUORUM]',
      '  It may have taken effect, or may take effect later.',
      '  Replicas, as seen by coordinator n1:',
      '  n1  ok',
      '  n2  unreachable  (down)',
      `  ${error.advice}`,
    ]);
  });

  test('that can be retried says if it had no effect', () => {
    const { advice } = new KvError('OVERLOADED', 'x');
    expect(formatErrorLines(errorView(new KvError('OVERLOADED', 'too much at once')))).toEqual([
      'error: too much at once [OVERLOADED]',
      '  It had no effect.',
      `  ${advice}`,
    ]);
  });

  test('of the operating system names the file, and not the system call', () => {
    const failure = failureOf(() => readFileSync('/no/such/file'));
    expect(formatErrorLines(errorView(failure))[0]).toBe(
      'error: /no/such/file: no such file or directory [ENOENT]',
    );
  });

  test('has the same content in machine output', () => {
    expect(errorView(error)).toEqual({
      code: 'NO_QUORUM',
      message: error.message,
      outcome: 'unknown',
      retryable: true,
      advice: error.advice,
      receipt: {
        coordinator: 'n1',
        needed: 2,
        answered: 1,
        replicas: [
          { node: 'n1', result: 'ok' },
          { node: 'n2', result: 'unreachable', reason: 'down' },
        ],
      },
    });
  });
});

function failureOf(work: () => unknown): unknown {
  try {
    return work();
  } catch (error) {
    return error;
  }
}
