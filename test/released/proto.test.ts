import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { protoFacts } from './proto-facts.js';
import { readReleased, RELEASES } from './releases.js';

const today = readFileSync(join(ROOT, 'proto', 'quorate.proto'), 'utf8');

/** What the released form promises and the other one does not. */
function broken(released: string, now: string): string[] {
  const kept = new Set(protoFacts(now));
  return protoFacts(released).filter((fact) => !kept.has(fact));
}

describe.each(RELEASES)('the wire of release %s', (release) => {
  const released = readReleased(release, 'quorate.proto');

  test('is still there: every message, field, number, type, enum value and method', () => {
    expect(broken(released, today)).toEqual([]);
  });

  test.each([
    ['a type', 'uint32 timeout_ms = 3;', 'uint64 timeout_ms = 3;'],
    ['a name', 'uint32 timeout_ms = 3;', 'uint32 deadline_ms = 3;'],
    ['a number', 'uint32 timeout_ms = 3;', 'uint32 timeout_ms = 99;'],
    ['a label', 'repeated Call calls = 2;', 'Call calls = 2;'],
    ['a removed field', 'uint32 timeout_ms = 3;', ''],
    ['a removed value', 'CALL_PING = 4;', ''],
    ['a renumbered value', 'CALL_PING = 4;', 'CALL_PING = 99;'],
    ['a removed method', 'rpc Get(GetRequest) returns (GetResponse);', ''],
    ['a method that streams', 'returns (GetResponse);', 'returns (stream GetResponse);'],
  ])('notices %s', (_, from, to) => {
    expect(released).toContain(from);
    expect(broken(released, released.replace(from, to))).toHaveLength(1);
  });

  test('notices a number that is used again', () => {
    const twice = released.replace('uint32 timeout_ms = 3;', '$& bytes other = 3;');
    expect(() => broken(released, twice)).toThrow('duplicate id 3');
  });

  test('may grow', () => {
    expect(
      broken(released, released.replace('uint32 timeout_ms = 3;', '$& bytes x = 99;')),
    ).toEqual([]);
  });
});
