import { CommandFailure } from '../output/failure.js';

/**
 * Thrown when the input of a command such as `kvctl import` cannot be used beyond some point, as at
 * a syntax error. The records before that point are valid. The exit code is 1.
 */
export class UnreadableInputError extends CommandFailure {
  constructor(
    message: string,
    advice = 'Correct the input. If the wrong format was detected, specify the correct one with --format.',
    code = 'BROKEN_INPUT',
  ) {
    super(/* exitCode */ 1, code, message, advice);
  }
}

/** A warning that is appended to any advice to repeat an import with different options. */
export const REIMPORT_WARNING =
  'Importing again overwrites the keys, including those that have changed since.';
