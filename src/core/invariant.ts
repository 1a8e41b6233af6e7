// Assertions. ../CONTRIBUTING.md says where they belong, and what a node does when one fails.

import { KvError } from './errors.js';

/**
 * Only tests change the mode.
 *
 * - `production` skips the checks behind {@link isThorough}.
 * - `thorough` runs all checks.
 * - `report-only` runs all checks, but a failure does not throw. A test can then plant a defect,
 *   and verify that its own checks detect the consequences.
 */
type AssertionMode = 'production' | 'thorough' | 'report-only';

let mode: AssertionMode = 'production';
const listeners = new Set<(error: KvError) => void>();

/**
 * Asserts an assumption that the compiler cannot prove. If it is false, the code has a bug and
 * would store or return something wrong, so this reports the failure and throws INTERNAL.
 *
 * Use this only where a bug would go unnoticed. Code that would throw anyway needs no check.
 */
export function invariant(condition: boolean, message: string): asserts condition {
  if (condition) return;
  const error = reportFailedAssertion(message);
  if (mode !== 'report-only') throw error;
}

/**
 * Reports a failed assertion, and returns its error without throwing it. The error has the outcome
 * `unknown`, because only the code that handles the error knows what has been sent or stored.
 */
export function reportFailedAssertion(message: string): KvError {
  const error = new KvError('INTERNAL', message, { outcome: 'unknown' });
  for (const listener of listeners) listener(error);
  return error;
}

/**
 * Calls `listener` for every failure in this thread, before any catch block can hide it. Returns a
 * function that removes the listener.
 */
export function onFailedAssertion(listener: (error: KvError) => void): () => void {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** Whether to run the checks that are costly, or that rely on well-behaved clients and operators. */
export function isThorough(): boolean {
  return mode !== 'production';
}

/** Returns the previous mode. */
export function setAssertionMode(next: AssertionMode): AssertionMode {
  const previous = mode;
  mode = next;
  return previous;
}
