import { KvError } from './errors.js';

/**
 * Asserts an assumption that the compiler cannot prove. If it is false, the code has a bug and
 * would store or return something wrong, so the request fails with INTERNAL before that happens.
 *
 * Use this only where a bug would go unnoticed. Code that would throw anyway needs no check.
 */
export function invariant(holds: boolean, broken: string): asserts holds {
  if (!holds) throw new KvError('INTERNAL', broken);
}
