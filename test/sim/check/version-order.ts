import type { Violation } from './evidence.js';

/**
 * Each put and compare-and-set writes a unique multiple of this. Additions are positive and small.
 * So no value occurs twice, and each value shows which write it is based on.
 */
export const BASE = 1_000_000;

/** What a LINEARIZABLE request has learned of the key. */
export interface Sighting {
  /** `read` includes what a lost compare-and-set has found. */
  readonly op: 'read' | 'put' | 'cas' | 'add';
  readonly callMs: number;
  readonly returnMs: number;
  readonly value: number;
  /** An addition is not told its version. */
  readonly version?: string;
  /** What a compare-and-set has replaced. */
  readonly replaced?: Versioned;
}

export interface Versioned {
  readonly value: number;
  readonly version: string;
}

const baseOf = (value: number): number => Math.floor(value / BASE);

/**
 * Law `version-order`, for one key whose requests share rounds. Each version names one value,
 * versions rise in the order in which changes took effect, and nothing comes between a
 * compare-and-set and the version that it expected.
 */
export function checkVersionOrder(key: string, sightings: readonly Sighting[]): Violation[] {
  const violations: Violation[] = [];
  for (const one of sightings) {
    for (const other of sightings) {
      const why = one === other ? undefined : conflictOf(one, other);
      if (why === undefined) continue;
      const problem = `${describe(one)} ${why} ${describe(other)}`;
      violations.push({ law: 'version-order', key, problem, entries: [] });
      break;
    }
  }
  return violations;
}

function conflictOf(one: Sighting, other: Sighting): string | undefined {
  const { version, value, replaced } = one;
  if (replaced !== undefined) {
    const isRival = other.replaced?.version === replaced.version;
    const buildsOnReplaced = baseOf(other.value) === baseOf(replaced.value);
    const isBetween = isBefore(replaced, other) && (buildsOnReplaced || isBefore(other, one));
    if (isRival || isBetween) return 'has overwritten, without seeing it,';
  }
  if (version !== undefined && other.version !== undefined) {
    if ((version === other.version) !== (value === other.value)) return 'contradicts';
    if (version < other.version && isBefore(other, one)) return 'has a lower version than';
  }
  if (other.returnMs >= one.callMs) return undefined;
  const isStale = isBefore(one, other) || (one.op !== 'read' && value === other.value);
  return isStale ? 'is not newer than the earlier' : undefined;
}

/** Also false if the order is unknown, because the result of an addition has no version. */
function isBefore(one: Pick<Sighting, 'value' | 'version'>, other: typeof one): boolean {
  if (baseOf(one.value) === baseOf(other.value)) return one.value < other.value;
  return one.version !== undefined && other.version !== undefined && one.version < other.version;
}

function describe({ op, value, version, replaced, callMs, returnMs }: Sighting): string {
  const what = [value, version && `at ${version}`, replaced && `for ${replaced.value}`];
  return `${op} (${what.filter(Boolean).join(' ')}, ${callMs.toFixed(1)}..${returnMs.toFixed(1)} ms)`;
}
