import { describe, expect, test } from 'vitest';
import { ERROR_CODES, KvError, type ErrorCode } from '../../../src/core/errors.js';

describe('an error', () => {
  test('has advice in whole sentences for every code', () => {
    for (const code of Object.keys(ERROR_CODES) as ErrorCode[]) {
      const error = new KvError(code, 'it failed');
      expect(error.advice, code).toMatch(/^[A-Z].*\.$/);
      expect(error.retryable).toBe(ERROR_CODES[code].retryable);
    }
  });

  test('says that the operation had no effect, unless it was created with another outcome', () => {
    expect(new KvError('NO_QUORUM', 'x').outcome).toBe('none');
    expect(new KvError('NO_QUORUM', 'x', { outcome: 'unknown' }).outcome).toBe('unknown');
  });

  test('keeps its cause, its node and its receipt', () => {
    const cause = new Error('disk');
    const receipt = { coordinator: 'n1', needed: 2, answered: 1, replicas: [] };
    const error = new KvError('STORE_FAILED', 'x', { cause, node: 'n2', receipt });
    expect(error).toMatchObject({ name: 'KvError', cause, node: 'n2', receipt });
    expect(error).toBeInstanceOf(Error);
  });
});
