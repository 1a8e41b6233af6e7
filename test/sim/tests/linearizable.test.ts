// Tests the linearizability checker on histories of a single register. The last two arguments of
// `write`, `read` and `cas` are the times at which the call began and returned.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { judgeRegister, type RegisterCall } from '../check/register.js';

/** The return time of a call whose outcome is unknown. */
const FOREVER = Number.POSITIVE_INFINITY;

function verdictOf(calls: readonly RegisterCall[], maxStates?: number): string {
  return judgeRegister(calls, maxStates).verdict;
}

function write(value: string, call: number, returned: number): RegisterCall {
  return registerCall('write', value, call, returned);
}

function read(value: string | undefined, call: number, returned: number): RegisterCall {
  return registerCall('read', value, call, returned);
}

function cas(
  expected: string | undefined,
  value: string,
  swapped: boolean,
  call: number,
  returned: number,
): RegisterCall {
  return { ...registerCall('cas', value, call, returned), expected, swapped };
}

function registerCall(
  kind: RegisterCall['kind'],
  value: string | undefined,
  call: number,
  returned: number,
): RegisterCall {
  const known = returned < FOREVER;
  return { kind, value, call, return: returned, known, expected: undefined, swapped: false };
}

describe('the linearizability checker', () => {
  test('accepts a history that some order of its calls explains', () => {
    expect(verdictOf([])).toBe('linearizable');
    expect(verdictOf([write('a', 1, 2), read('a', 3, 4)])).toBe('linearizable');
    // A write that overlaps two reads takes effect between them.
    expect(verdictOf([write('a', 1, 8), read(undefined, 2, 3), read('a', 4, 5)])).toBe(
      'linearizable',
    );
    // A write with an unknown outcome explains a read long afterwards.
    const late = [write('a', 1, FOREVER), write('b', 2, 3), read('b', 4, 5), read('a', 6, 7)];
    expect(verdictOf(late)).toBe('linearizable');
    expect(
      verdictOf([
        cas(undefined, 'a', /* swapped */ true, 1, 2),
        cas('a', 'b', /* swapped */ true, 1, 2),
      ]),
    ).toBe('linearizable');
  });

  test('rejects a history that no order explains', () => {
    expect(verdictOf([write('a', 1, 2), read(undefined, 3, 4)])).toBe('illegal');
    expect(verdictOf([write('a', 1, 8), read('a', 2, 3), read(undefined, 4, 5)])).toBe('illegal');
    expect(verdictOf([read('a', 1, 2), write('a', 3, 4)])).toBe('illegal');
    const twice = [
      cas(undefined, 'a', /* swapped */ true, 1, 2),
      cas(undefined, 'b', /* swapped */ true, 1, 2),
    ];
    expect(verdictOf(twice)).toBe('illegal');
    expect(verdictOf([write('a', 1, 2), cas('a', 'b', /* swapped */ false, 3, 4)])).toBe('illegal');
  });

  test('reports undecided when it reaches its limit of states', () => {
    const calls = Array.from({ length: 10 }, (_, i) => [
      write(`${i}`, 1, 100),
      read(`${i}`, 2, 101),
    ]);
    const all = [...calls.flat(), read(/* never written */ 'none', 102, 103)];
    expect(verdictOf(all, /* maxStates */ 100)).toBe('undecided');
    expect(verdictOf(all)).toBe('illegal');
  });

  test('decides a history with dozens of writes of unknown outcome, whether or not they are read', () => {
    const unknownWrites = Array.from({ length: 40 }, (_, i) => write(`open ${i}`, i, FOREVER));
    // A chain of compare-and-sets of unknown outcome. The first expects `k49`, the last known
    // write, and each of the others expects the value of its predecessor.
    const swaps = Array.from({ length: 40 }, (_, i) => ({
      ...cas(i === 0 ? 'k49' : `swap ${i - 1}`, `swap ${i}`, /* swapped */ false, 50 + i, FOREVER),
    }));
    const known = Array.from({ length: 50 }, (_, i) => [
      write(`k${i}`, 100 + 4 * i, 101 + 4 * i),
      read(`k${i}`, 102 + 4 * i, 103 + 4 * i),
    ]).flat();
    const calls = [...unknownWrites, ...swaps, ...known];
    // A read sees the last swap, so the whole chain of swaps took effect. Later reads see the
    // writes of unknown outcome, one after another.
    const seen = [
      read('swap 39', 400, 401),
      ...unknownWrites.map(({ value }, i) => read(value, 500 + 2 * i, 501 + 2 * i)),
    ];
    expect(verdictOf([...calls, ...seen])).toBe('linearizable');
    // None of the overwritten values can be read again.
    expect(verdictOf([...calls, ...seen, read('k0', 900, 901)])).toBe('illegal');
    expect(verdictOf([...calls, ...seen, read('open 3', 900, 901)])).toBe('illegal');
    expect(verdictOf([...calls, ...seen, read('swap 7', 900, 901)])).toBe('illegal');
    // A write of unknown outcome cannot be read before it begins.
    expect(verdictOf([write('a', 5, FOREVER), read('a', 1, 2)])).toBe('illegal');
  });

  test('agrees with a brute-force search on random histories', () => {
    const value = fc.constantFrom('0', '1', '2', '3', undefined, undefined);
    const call = fc.record({
      kind: fc.constantFrom('read' as const, 'write' as const, 'cas' as const),
      seen: value,
      expected: value,
      isDelete: fc.nat(3).map((drawn) => drawn === 0),
      swapped: fc.boolean(),
      start: fc.integer({ min: 0, max: 12 }),
      length: fc.integer({ min: 1, max: 8 }),
      isUnknown: fc.boolean(),
    });
    const verdicts = new Map<string, number>();
    fc.assert(
      fc.property(fc.array(call, { maxLength: 8 }), (drawn) => {
        const calls = drawn.map(
          (
            { kind, seen, expected, isDelete, swapped, start, length, isUnknown },
            i,
          ): RegisterCall => {
            const known = kind === 'read' || !isUnknown;
            return {
              kind,
              // The checker requires each written value to be unique.
              value: kind === 'read' ? seen : isDelete ? undefined : `${i}`,
              expected,
              swapped,
              call: start,
              known,
              return: known ? start + length : FOREVER,
            };
          },
        );
        const verdict = verdictOf(calls);
        verdicts.set(verdict, (verdicts.get(verdict) ?? 0) + 1);
        expect(verdict).toBe(tryEveryOrder(calls, undefined) ? 'linearizable' : 'illegal');
      }),
      { seed: 11, numRuns: 3_000 },
    );
    expect(verdicts.get('linearizable')).toBeGreaterThan(100);
    expect(verdicts.get('illegal')).toBeGreaterThan(100);
  });

  test('decides a history of 4,000 overlapping calls without giving up', () => {
    const calls: RegisterCall[] = [];
    let value: string | undefined;
    for (let i = 0; i < 4_000; i++) {
      // Eight operations overlap at any time; each takes effect in the order of its number.
      if (i % 3 === 0) {
        value = `${i}`;
        calls.push(write(value, i, i + 8));
      } else calls.push(read(value, i, i + 8));
    }
    expect(verdictOf(calls)).toBe('linearizable');
    calls.push(read('0', 5_000, 5_001));
    expect(verdictOf(calls)).toBe('illegal');
  });
});

/** The brute-force reference: tries each call that may be first, and recurses on the rest. */
function tryEveryOrder(left: readonly RegisterCall[], state: string | undefined): boolean {
  if (left.every(({ known }) => !known)) return true;
  const firstReturn = Math.min(...left.map((call) => call.return));
  return left.some((call, i) => {
    if (call.call > firstReturn) return false;
    const rest = left.filter((_, j) => j !== i);
    switch (call.kind) {
      case 'read':
        return call.value === state && tryEveryOrder(rest, state);
      case 'write':
        return tryEveryOrder(rest, call.value);
      case 'cas': {
        const swaps = call.expected === state;
        if (call.known && swaps !== call.swapped) return false;
        return tryEveryOrder(rest, swaps ? call.value : state);
      }
    }
  });
}
