import { expect, test } from 'vitest';
import { withFinalizeAdvice } from '../../../cli/commands/cluster/finalize.js';
import { KvError } from '../../../src/core/errors.js';
import { errorFromStatus, errorToStatus } from '../../../src/wire/messages/status.js';

test('a finalize that may have taken effect warns against a downgrade', () => {
  const error = withFinalizeAdvice(new KvError('TIMED_OUT', 'no answer', { outcome: 'unknown' }));
  expect(error.outcome).toBe('unknown');
  expect(error.advice).toContain('Do not downgrade');
});

test('the advice of a node that refuses to finalize reaches the operator', () => {
  const refusal = new KvError('UNAVAILABLE', 'without n3', { advice: 'Name it with --dead.' });
  // The error travels from the node to kvctl as a gRPC status.
  const arrived = errorFromStatus(
    errorToStatus(refusal, 'n1'),
    'n1',
    /* default outcome */ 'unknown',
  );
  expect(withFinalizeAdvice(arrived).advice).toBe('Name it with --dead.');
});
