import { CommandFailure } from '../output/failure.js';

/**
 * Thrown when an input file of a command such as `kvctl import` cannot be read beyond some point,
 * for example because of a syntax error or a wrong encoding. The records before that point are
 * valid. The exit code is 1.
 */
export class UnreadableInputError extends CommandFailure {
  constructor(
    message: string,
    advice = 'Correct the input. If the wrong format was detected, specify the correct one with --format.',
  ) {
    super(/* exitCode */ 1, 'BROKEN_INPUT', message, advice);
  }
}

/** A warning that is appended to any advice to repeat an import with different options. */
export const REIMPORT_WARNING =
  'Importing again overwrites the keys, including those that have changed since.';
