// The proto file must stay compatible with that of the latest release. `protoFacts` turns a proto text
// into one line for each declaration. The tests that edit a released file check the comparison
// itself.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { protoFacts } from './proto-facts.js';
import { LATEST, readReleased } from './releases.js';

const today = readFileSync(join(ROOT, 'proto', 'quorate.proto'), 'utf8');

/** The declarations of the proto text `released` that are missing or different in `now`. */
function breakingChanges(released: string, now: string): string[] {
  const kept = new Set(protoFacts(now));
  return protoFacts(released).filter((fact) => !kept.has(fact));
}

describe('compared with the proto file of the latest release', () => {
  const released = readReleased(LATEST, 'quorate.proto');

  test("today's file keeps every message, field, number, type, enum value and method", () => {
    expect(breakingChanges(released, today)).toEqual([]);
  });

  test.each([
    ['a changed type', 'uint32 timeout_ms = 3;', 'uint64 timeout_ms = 3;'],
    ['a changed name', 'uint32 timeout_ms = 3;', 'uint32 deadline_ms = 3;'],
    ['a changed number', 'uint32 timeout_ms = 3;', 'uint32 timeout_ms = 99;'],
    ['a changed label', 'repeated Call calls = 2;', 'Call calls = 2;'],
    ['a removed field', 'uint32 timeout_ms = 3;', ''],
    ['a removed value', 'CALL_PING = 4;', ''],
    ['a renumbered value', 'CALL_PING = 4;', 'CALL_PING = 99;'],
    ['a removed method', 'rpc Get(GetRequest) returns (GetResponse);', ''],
    ['a method that streams', 'returns (GetResponse);', 'returns (stream GetResponse);'],
  ])('%s is reported as a breaking change', (_, from, to) => {
    expect(released).toContain(from);
    expect(breakingChanges(released, released.replace(from, to))).toHaveLength(1);
  });

  test('a field number that is used twice is rejected', () => {
    const twice = released.replace('uint32 timeout_ms = 3;', '$& bytes other = 3;');
    expect(() => breakingChanges(released, twice)).toThrow('duplicate id 3');
  });

  test('an added field is accepted', () => {
    expect(
      breakingChanges(released, released.replace('uint32 timeout_ms = 3;', '$& bytes x = 99;')),
    ).toEqual([]);
  });
});
