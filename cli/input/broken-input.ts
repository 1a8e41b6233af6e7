import { CommandFailure } from '../output/failure.js';

/** The input cannot be read beyond some point. The records before it are valid. */
export class BrokenInput extends CommandFailure {
  constructor(
    message: string,
    advice = 'Correct the input. If import has detected the wrong format, give the right one with --format.',
  ) {
    super(1, 'BROKEN_INPUT', message, advice);
  }
}

/** Follows all advice to repeat an import with other options. */
export const IMPORTING_AGAIN =
  'Importing again overwrites the keys, also those that have changed since.';
