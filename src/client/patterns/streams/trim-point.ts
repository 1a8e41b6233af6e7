// The one key of a stream that says which of its positions are trimmed or deleted.

export interface TrimPoint {
  /** The position of the oldest event that is left. */
  readonly oldest: number;
  /** The start of the first commit that stays: the one that holds `oldest`, or else the last. */
  readonly start: number;
  /** The commits before this position have been removed. */
  readonly cleared: number;
  /** The position after the last deletion's mark, or 0. It is at most `oldest`. */
  readonly first: number;
  /** How many marks lie before `first`. */
  readonly deletions: number;
  /**
   * The length of a snapshot that a redaction has deleted or shortened. A trim may rely on it, so
   * none runs until one of this length is saved.
   */
  readonly awaitsSnapshot?: number | undefined;
}

/** Older SDKs store only the first three fields. */
export type StoredTrimPoint = Partial<TrimPoint>;

/** This key sorts before the commits, so an interrupted `deletePrefix` deletes it first. */
export const TRIM_POINT_KEY = 'at-oldest';

export function toTrimPoint(stored: StoredTrimPoint | undefined): TrimPoint {
  return { oldest: 0, start: 0, cleared: 0, first: 0, deletions: 0, ...stored };
}
