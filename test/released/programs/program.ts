// Turns a seed into a program: plain data, which is the same for both builds.

import { createStream, type Stream } from '../../sim/world/seed.js';
import { CALL_KINDS, KIND_FAMILIES } from './kinds/all.js';
import { HOLDERS } from './kinds/holders.js';
import { SINGLE_REQUEST_KINDS } from './kinds/keys.js';
import type { CallKinds, CallKindSpec } from './kinds/kind.js';

/**
 * A burst starts all its calls at once. The other two start a call every `gapMs`, without waiting
 * for earlier calls. A trickle makes many calls per second. A quiet caller makes few, and stops
 * when the bursts and trickles have ended.
 */
export type CallerPace = 'burst' | 'trickle' | 'quiet';

export interface ProgramCaller {
  /** A name in `CALL_KINDS`. */
  readonly kind: string;
  readonly pace: CallerPace;
  /** For a quiet caller, the most that it makes. */
  readonly calls: number;
  readonly gapMs: number;
  readonly startMs: number;
  /** The calls use this many keys in turn. */
  readonly keys: number;
  readonly valueBytes: number;
  readonly timeoutMs: number;
}

/** Holds leases from before the first call until after the last. */
export interface ProgramHolder {
  /** A name in `HOLDERS`. */
  readonly kind: string;
  readonly leases: number;
  /** Undefined for the pattern's default. */
  readonly leaseMs: number | undefined;
}

export interface SeededProgram {
  readonly seed: number;
  readonly nodes: number;
  /** How many requests of clients the nodes can start in a second, together. */
  readonly capacity: number;
  /** Added to the round trip between the program and the nodes. */
  readonly distanceMs: number;
  readonly callers: readonly ProgramCaller[];
  readonly holders: readonly ProgramHolder[];
}

interface CallerGroup {
  readonly pace: CallerPace;
  readonly callers: number;
  /** The most requests that each makes. This bounds the real time of a program. */
  readonly requests: number;
  /** The families of kinds to draw from. Each is used equally often, whatever its size. */
  readonly families: readonly CallKinds[];
}

/** Bursts and trickles start in this order. */
const GROUPS: Readonly<Record<string, CallerGroup>> = {
  steady: { pace: 'trickle', callers: 4, requests: 5_000, families: [CALL_KINDS] },
  small: { pace: 'burst', callers: 2, requests: 2_000, families: [CALL_KINDS] },
  large: { pace: 'burst', callers: 1, requests: 45_000, families: KIND_FAMILIES },
  quiet: { pace: 'quiet', callers: 3, requests: 400, families: [CALL_KINDS] },
  plain: { pace: 'quiet', callers: 2, requests: 100, families: [SINGLE_REQUEST_KINDS] },
};
/** A burst has more calls than a connection has in flight. */
const MOST_CALLS = { burst: 3_000, trickle: 3_000, quiet: 100 };
const MOST_BYTES = 10_000_000;
const MOST_PREPARED_KEYS = 200;
/** Quiet callers spread their calls over this time, which outlasts most bursts. */
const QUIET_MS = 60_000;
const DEFAULT_TIMEOUT_MS = 5_000;
const LONG_TIMEOUT_MS = 60_000;

export function drawProgram(seed: number): SeededProgram {
  const stream = createStream(seed, 'program');
  // Slow nodes fill the same queues as fast ones with fewer requests, and so in less real time.
  const capacity = stream.pick([2_000, 2_000, 2_000, 5_000, 30_000]);
  // Callers that all start together mostly overload every build.
  const spacingMs = stream.pick([0, 1_500, 4_000, 4_000, 4_000]);
  return {
    seed,
    nodes: stream.pick([1, 3, 3]),
    capacity,
    distanceMs: seed % 2 === 0 ? 100 : 0,
    callers: Object.entries(GROUPS)
      .flatMap(([name, group]) =>
        dealKinds(seed, name, group).map((kind) => drawCaller(stream, kind, group, capacity)),
      )
      .map((caller, index) => ({
        ...caller,
        startMs: caller.pace === 'quiet' ? stream.below(caller.gapMs) : index * spacingMs,
      })),
    holders: Object.keys(HOLDERS).map((kind) => ({
      kind,
      leases: stream.pick([1, 2]),
      leaseMs: stream.pick([undefined, 5_000]),
    })),
  };
}

/** Kinds are dealt like cards, so that successive seeds reach all of them soon, near and far. */
function dealKinds(seed: number, name: string, { callers, families }: CallerGroup): string[] {
  const deck = `${name} ${seed % 2}`;
  return Array.from({ length: callers }, (_, index) => {
    const card = Math.floor(seed / 2) * callers + index;
    const family = deal(families, card, `families ${deck}`);
    return deal(Object.keys(family), Math.floor(card / families.length), deck);
  });
}

/** The card at this position, if the deck is shuffled again whenever it is used up. */
function deal<T>(cards: readonly T[], position: number, deck: string): T {
  const shuffled = createStream(Math.floor(position / cards.length), deck).shuffled(cards);
  return shuffled[position % cards.length] as T;
}

function drawCaller(
  stream: Stream,
  kind: string,
  { pace, requests: mostRequests }: CallerGroup,
  capacity: number,
): Omit<ProgramCaller, 'startMs'> {
  const { requests, needsOwnKey, prepare } = CALL_KINDS[kind] as CallKindSpec;
  const calls = Math.min(MOST_CALLS[pace], Math.ceil(mostRequests / requests));
  const busyMs = (1_000 * calls * requests) / capacity;
  const durationMs = {
    burst: 0,
    // A trickle leaves some of the capacity to others.
    trickle: Math.max(busyMs / stream.pick([0.4, 0.6]), stream.pick([3_000, 5_000])),
    quiet: QUIET_MS,
  }[pace];
  const manyKeys = prepare ? MOST_PREPARED_KEYS : calls;
  const keys = stream.chance(0.8) ? manyKeys : stream.pick([1, 20]);
  // The manual advises a long timeout for a burst that takes long.
  const isPatient = pace === 'burst' && (busyMs > DEFAULT_TIMEOUT_MS / 2 || stream.chance(0.25));
  return {
    kind,
    pace,
    calls,
    gapMs: durationMs / calls,
    keys: needsOwnKey ? calls : Math.min(calls, keys),
    valueBytes: Math.min(
      stream.pick([10, 10, 1_000, 20_000]),
      Math.floor(MOST_BYTES / calls / requests),
    ),
    timeoutMs: isPatient ? LONG_TIMEOUT_MS : DEFAULT_TIMEOUT_MS,
  };
}
