// Each attempt calls `deposit`, and so earns a fraction of a retry. Time earns retries too.

import { expect, test } from 'vitest';
import { RetryBudget } from '../../../src/core/load/retry-budget.js';
import { RETRIES_PER_SECOND, RETRY_BURST, RETRY_RATIO } from '../../../src/core/load/tuning.js';

function withdrawAll(budget: RetryBudget, nowMs: number): number {
  let taken = 0;
  while (budget.withdraw(nowMs)) taken++;
  return taken;
}

test('a retry budget saves up no more than its burst', () => {
  const budget = new RetryBudget();
  // A new budget is full, at any time. Neither many attempts nor a long wait add more than that.
  expect(withdrawAll(budget, 123_456)).toBe(RETRY_BURST);
  for (let i = 0; i < 100_000; i++) budget.deposit();
  expect(withdrawAll(budget, 1e9)).toBe(RETRY_BURST);
});

test('a used-up retry budget allows a share of the attempts, and a fixed number of retries per second', () => {
  const budget = new RetryBudget();
  withdrawAll(budget, 0);
  // One more than 1,000, so that a rounding error cannot leave the last retry just short.
  for (let i = 0; i < 1_001; i++) budget.deposit();
  expect(withdrawAll(budget, 0)).toBe(1_000 * RETRY_RATIO);
  expect(withdrawAll(budget, 1_000)).toBe(RETRIES_PER_SECOND);
});
