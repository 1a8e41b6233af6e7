import { KvError } from './errors.js';

/**
 * Asserts an assumption that the compiler cannot prove. If it is false, the code has a bug and
 * would store or return something wrong, so the request fails with INTERNAL before that happens.
 *
 * Use this only where a bug would go unnoticed. Code that would throw anyway needs no check.
 */
export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new KvError('INTERNAL', message);
}
