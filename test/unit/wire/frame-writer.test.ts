import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { DEFAULT_CALL_OPTIONS, type RareOptions } from '../../../src/io/messages/link.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { hasRareOptions } from '../../../src/wire/messages/call-options.js';
import { v1 } from '../../../src/wire/messages/messages.js';

// Lengths around the point where their own encoding gets longer.
const bytes = fc
  .oneof(
    fc.nat(40),
    fc.constantFrom(126, 127, 128, 129, 16_380, 16_383, 16_384, 16_385),
    fc.nat(70_000),
  )
  .chain((length) => fc.nat(255).map((byte) => new Uint8Array(length).fill(byte)));
const number = fc.oneof(
  fc.constantFrom(0, 1, 127, 128, 16_383, 16_384, 2 ** 21 - 1, 2 ** 21, 2 ** 28 - 1, 2 ** 28),
  fc.constantFrom(2 ** 31 - 1, 2 ** 31, 2 ** 32 - 1),
  fc.nat(),
);
const small = fc.nat(40);
const text = fc.string({ unit: 'binary', maxLength: 200 });

/** Fails to compile if a new field is not tested here. */
type EachFieldOf<Message> = Record<Exclude<keyof Message, `$${string}`>, fc.Arbitrary<unknown>>;

const call: fc.Arbitrary<v1.Call.$Properties> = fc.record(
  {
    id: number,
    kind: small,
    timeoutMs: number,
    key: bytes,
    record: bytes,
    version: bytes,
    consistency: small,
    receipt: fc.boolean(),
    zone: text,
    traceparent: bytes,
    body: bytes,
    placementVersion: number,
    fence: bytes,
    expect: bytes,
    above: bytes,
    lockAge: fc.boolean(),
    add: fc.maxSafeInteger(),
    addWithTtl: fc.maxSafeInteger(),
    inTurn: fc.boolean(),
    maxLagMs: number,
    openMs: number,
    probe: fc.boolean(),
    seenCommit: fc.maxSafeNat(),
    mayGoBack: fc.boolean(),
    fresh: fc.boolean(),
  } satisfies EachFieldOf<v1.Call.$Properties>,
  { requiredKeys: [] },
);

const answer: fc.Arbitrary<v1.Answer.$Properties> = fc.record(
  {
    id: number,
    code: small,
    outcome: small,
    record: bytes,
    header: bytes,
    message: text,
    body: bytes,
    receipt: fc.record({ coordinator: text, needed: small }, { requiredKeys: [] }),
    fence: bytes,
    version: bytes,
    result: number,
    more: number,
    lockAgeMs: number,
    restarted: fc.boolean(),
  } satisfies EachFieldOf<v1.Answer.$Properties>,
  { requiredKeys: [] },
);

describe('a frame', () => {
  test('of calls equals that of the generated encoder, whatever its initial size', () => {
    fc.assert(
      fc.property(fc.array(call, { maxLength: 5 }), fc.nat(2_000), (calls, roomBytes) => {
        const frame = new FrameWriter(roomBytes);
        for (const one of calls) {
          const rare = { ...DEFAULT_CALL_OPTIONS, ...one } as RareOptions;
          frame.addCall({ ...one, rare: hasRareOptions(rare) ? rare : undefined });
        }
        expect(frame.empty).toBe(calls.length === 0);
        const generated = v1.CallFrame.encode({ calls }).finish();
        expect(Buffer.compare(frame.finish(), generated)).toBe(0);
      }),
      { numRuns: 300, seed: 1 },
    );
  });

  test('of answers equals that of the generated encoder, with the commit counter', () => {
    const counter = fc.oneof(number, fc.maxSafeNat());
    fc.assert(
      fc.property(fc.array(answer, { maxLength: 5 }), counter, (answers, commitCounter) => {
        const frame = new FrameWriter();
        for (const one of answers) frame.addResponse(one);
        frame.addCommitCounter(commitCounter);
        const decoded = v1.AnswerFrame.decode(frame.finish());
        expect(decoded.commitCounter).toBe(commitCounter);
        const only = new FrameWriter();
        // A body that writes itself must give the same bytes.
        for (const { body, ...rest } of answers) {
          const late = body && {
            length: body.length,
            writeTo: (out: Uint8Array, at: number) => out.set(body, at),
          };
          only.addResponse({ ...rest, ...(late ? { body: late } : {}) });
        }
        const generated = v1.AnswerFrame.encode({ answers }).finish();
        expect(Buffer.compare(only.finish(), generated)).toBe(0);
      }),
      { numRuns: 300, seed: 2 },
    );
  });
});
