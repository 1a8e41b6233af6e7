import type { Violation } from './evidence.js';

/** A write of a key that mostly gets requests that change nothing. Times are true milliseconds. */
export interface TimedWrite {
  /** Every put has a unique value. A delete has none. */
  readonly value: string | undefined;
  readonly callMs: number;
  /** Infinity unless the write was acknowledged. */
  readonly returnMs: number;
}

/** The state of a key before its first write. */
const ABSENCE: TimedWrite = { value: undefined, callMs: -Infinity, returnMs: -Infinity };

/**
 * Checks the law `no-erased-writes`: the key ends with the value of a write that no acknowledged
 * write has followed. Requires clocks without skew, and intact disks.
 */
export function checkNotErased(
  key: string,
  writes: readonly TimedWrite[],
  finalValue: string | undefined,
): Violation[] {
  const last = writes.findLast(({ returnMs }) => returnMs < Infinity);
  const mayRemain = ({ value, returnMs }: TimedWrite): boolean =>
    value === finalValue && returnMs >= (last?.callMs ?? -Infinity);
  if ([ABSENCE, ...writes].some(mayRemain)) return [];
  const problem = `it ends as ${finalValue ?? 'absent'}, after these writes: ${JSON.stringify(writes)}`;
  return [{ law: 'no-erased-writes', key, problem, entries: [] }];
}
