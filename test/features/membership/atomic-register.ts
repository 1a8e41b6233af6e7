/** A read or a write of one key. No two writes have the same value. */
export interface RegisterCall {
  readonly isWrite: boolean;
  readonly value: string | undefined;
  readonly beganMs: number;
  readonly endedMs: number;
}

/**
 * Why the calls are not linearizable; undefined if they are. It shares no code with test/sim/check.
 *
 * Take a write and its reads. If one of them ended before another began, the key must have had the
 * value for all the time between. No other value may be needed only within that time.
 */
export function whyNotAtomic(calls: readonly RegisterCall[]): string | undefined {
  const zones = new Map(
    calls
      .filter(({ isWrite }) => isWrite)
      .map((write) => [write.value, { write, firstEnd: write.endedMs, lastBegin: write.beganMs }]),
  );
  for (const { value, beganMs, endedMs } of calls) {
    const zone = zones.get(value);
    if (zone === undefined || endedMs < zone.write.beganMs)
      return `${value} was read before it was written`;
    zone.firstEnd = Math.min(zone.firstEnd, endedMs);
    zone.lastBegin = Math.max(zone.lastBegin, beganMs);
  }
  const all = [...zones.values()];
  for (const a of all) {
    const b = all.find(
      (other) => other !== a && a.firstEnd < other.lastBegin && other.firstEnd < a.lastBegin,
    );
    if (b !== undefined)
      return `${a.write.value} and ${b.write.value} must each come before the other`;
  }
  return undefined;
}
