// The errors for positions that a trim, a deletion or a purge has removed.

import type { KvError } from '../../../core/errors.js';
import { StreamReplacedError, StreamTrimmedError } from '../../api/types/streams.js';
import { toTrimPoint, type TrimPoint } from './trim-point.js';

/** By error, the trim point that explains it. */
const trimPoints = new WeakMap<object, TrimPoint>();

/** Returns the error for a position before the trim point. */
export function createRemovedError(
  field: string,
  stream: string,
  position: number,
  trimPoint: TrimPoint,
): KvError {
  const { first, oldest } = trimPoint;
  const error =
    position < first
      ? new StreamReplacedError(
          field,
          `position ${position} of the stream ${JSON.stringify(stream)} is from before its deletion; the oldest position is now ${oldest}`,
          'Discard the state that you derived from its events, and read it again without a position. A deleted stream does not start at 0 again.',
        )
      : new StreamTrimmedError(field, stream, position, oldest);
  trimPoints.set(error, trimPoint);
  return error;
}

/** Returns the error for a read whose stream has lost all its keys meanwhile. */
export function createPurgedError(stream: string): KvError {
  const error = new StreamReplacedError(
    'from',
    `the keys of the stream ${JSON.stringify(stream)} were purged or replaced during this read`,
    'Discard the state that you derived from its events, and read it again without a position.',
  );
  trimPoints.set(error, toTrimPoint(undefined));
  return error;
}

/** If `error` is from this file, returns the trim point at which a reader can start again. */
export function findTrimPointOf(error: unknown): TrimPoint | undefined {
  return trimPoints.get(error as object);
}
