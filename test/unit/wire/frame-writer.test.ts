// The hand-written frame encoder and decoder must agree with the code that protobufjs generates.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { DEFAULT_CALL_OPTIONS, type RareOptions } from '../../../src/io/messages/link.js';
import {
  decodeAnswerFrame,
  decodeCallFrame,
  decodeMore,
} from '../../../src/wire/messages/frame-decoder.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { hasRareOptions } from '../../../src/wire/messages/call-options.js';
import { v1 } from '../../../src/wire/messages/messages.js';

// Lengths and numbers include the boundaries at which their varint needs one more byte.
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
    mayRestamp: fc.boolean(),
    minIsChange: fc.boolean(),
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

describe('an encoded frame', () => {
  test('of calls equals that of the generated encoder, whatever its initial size', () => {
    fc.assert(
      fc.property(fc.array(call, { maxLength: 5 }), fc.nat(2_000), (calls, roomBytes) => {
        const frame = new FrameWriter(roomBytes);
        for (const one of calls) {
          // The writer takes the options that few calls use in a separate object.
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
        const withoutCounter = new FrameWriter();
        // A body that writes itself must give the same bytes.
        for (const { body, ...rest } of answers) {
          const selfWriting = body && {
            length: body.length,
            writeTo: (out: Uint8Array, at: number) => out.set(body, at),
          };
          withoutCounter.addResponse({ ...rest, ...(selfWriting ? { body: selfWriting } : {}) });
        }
        const generated = v1.AnswerFrame.encode({ answers }).finish();
        expect(Buffer.compare(withoutCounter.finish(), generated)).toBe(0);
      }),
      { numRuns: 300, seed: 2 },
    );
  });
});

/** Every field, also those that a generated message inherits, with bytes as text. */
function fieldsOf(value: unknown): unknown {
  if (value instanceof Uint8Array) return Buffer.from(value).toString('latin1');
  if (Array.isArray(value)) return value.map(fieldsOf);
  if (typeof value !== 'object' || value === null) return value;
  const fields: Record<string, unknown> = {};
  for (const name in value) fields[name] = fieldsOf(Reflect.get(value, name));
  return fields;
}

/** Splits the bytes into chunks at these offsets, which wrap around. */
function cutAt(whole: Uint8Array, offsets: readonly number[]): Uint8Array[] {
  const ends = [...offsets.map((offset) => offset % (whole.length + 1)), whole.length];
  return ends
    .sort((a, b) => a - b)
    .map((end, i) => Buffer.from(whole.subarray(ends[i - 1] ?? 0, end)))
    .filter((chunk) => chunk.length > 0);
}

/** A frame with one call, whose fields are given in hexadecimal, and the cancelled id 9. */
function frameOf(fields: string): Buffer {
  const body = Buffer.from(fields.replaceAll(' ', ''), 'hex');
  // 18 is the protobuf tag of a call, and 24 that of a cancelled id.
  return Buffer.concat([Buffer.of(18, body.length), body, Buffer.of(24, 9)]);
}

function outcomeOf(decode: () => unknown): unknown {
  try {
    return fieldsOf(decode());
  } catch {
    return 'malformed';
  }
}

describe('a decoded frame', () => {
  const seed = 3;
  const handshake = fc.option(fc.record({ nodeId: text }));
  const ANSWERS = v1.AnswerFrame.encode({
    answers: [{ id: 300, record: Buffer.from('record'), message: 'é' }, { id: 2 ** 32 - 1 }],
    commitCounter: 2 ** 40,
  }).finish();

  test('of calls equals that of the generated decoder', () => {
    const frame = fc.record({
      hello: handshake,
      calls: fc.array(call, { maxLength: 5 }),
      cancelled: fc.array(number),
    } satisfies EachFieldOf<v1.CallFrame.$Properties>);
    fc.assert(
      fc.property(frame, (fields) => {
        const encoded = v1.CallFrame.encode(fields).finish();
        expect(fieldsOf(decodeCallFrame(encoded))).toEqual(fieldsOf(v1.CallFrame.decode(encoded)));
      }),
      { seed },
    );
  });

  test('of answers equals that of the generated decoder, wherever its chunks are cut', () => {
    const frame = fc.record({
      welcome: handshake,
      answers: fc.array(answer, { maxLength: 5 }),
      commitCounter: fc.maxSafeNat(),
      incarnation: bytes,
      known: fc.array(fc.record({ nodeId: text, incarnation: bytes }), { maxLength: 2 }),
      closing: fc.boolean(),
    } satisfies EachFieldOf<v1.AnswerFrame.$Properties>);
    fc.assert(
      fc.property(frame, fc.array(fc.nat()), (fields, offsets) => {
        const encoded = v1.AnswerFrame.encode(fields).finish();
        const decoded = decodeAnswerFrame(cutAt(encoded, offsets));
        expect(fieldsOf(decoded)).toEqual(fieldsOf(v1.AnswerFrame.decode(encoded)));
      }),
      { seed },
    );
  });

  test('is refused if it is cut short, even in chunks of one byte', () => {
    for (let length = 0; length <= ANSWERS.length; length++) {
      const start = ANSWERS.subarray(0, length);
      const chunks = [...start].map((byte) => Uint8Array.of(byte));
      expect(outcomeOf(() => decodeAnswerFrame(chunks))).toEqual(
        outcomeOf(() => v1.AnswerFrame.decode(start)),
      );
    }
  });

  test.each([
    ['an unknown number', 'f803 ff01'],
    ['unknown bytes', 'fa03 02 6869'],
    ['an unknown field of 64 bits', 'f903 0102030405060708'],
    ['an unknown field of 32 bits', 'fd03 01020304'],
    ['a known field of another type', '20 05'],
    ['a negative kind', '10 ffffffffffffffffff01'],
    ['a field twice', '08 05 22 01 61 22 00'],
  ])('may have %s', (_, fields) => {
    // `08 07` sets the call's id to 7.
    const encoded = frameOf(`${fields} 08 07`);
    const frame = decodeCallFrame(encoded);
    expect(frame).toMatchObject({ calls: [{ id: 7 }], cancelled: [9] });
    expect(fieldsOf(frame)).toEqual(fieldsOf(v1.CallFrame.decode(encoded)));
  });

  test.each([
    ['field number 0', '00 01'],
    ['a tag of more than 32 bits', '8880808010 01'],
    ['an invalid wire type', '0f'],
    ['an endless number', '08 ffffffffffffffffffff01'],
    ['a number that reaches beyond its call', '08 ff'],
    ['bytes that reach beyond their call', '22 02 61'],
    ['a length of more than 32 bits', '22 8180808010 61'],
    ['text that is not UTF-8', '4a 01 80'],
  ])('is refused if it has %s', (_, fields) => {
    expect(() => v1.CallFrame.decode(frameOf(fields))).toThrow();
    expect(() => decodeCallFrame(frameOf(fields))).toThrow();
  });

  test.each([
    ['calls', (frame: Buffer) => decodeCallFrame(frame).calls],
    ['answers', (frame: Buffer) => decodeAnswerFrame([frame]).answers],
  ])('is refused if it has more %s than fit into 256 KiB', (name, decode) => {
    // A message that has only the id 1 takes four bytes.
    const smallest = Buffer.of(18, 2, 8, 1);
    const full = Buffer.alloc(256 * 1024, smallest);
    expect(decode(full).length).toBe(65_536);
    expect(() => decode(Buffer.concat([full, smallest])).length).toThrow(
      new RegExp(`^${name}: .*65536|over 65536 ${name}`),
    );
  });

  test('is refused early if its batch lists millions of empty keys and records', () => {
    // Each pair of bytes is the tag of `writes` and the length 0.
    const body = Buffer.alloc(4 * 1024 * 1024, Buffer.of(10, 0));
    expect(() => decodeMore(body).length).toThrow('over 65536 keys and records');
  });

  test('has a Buffer only for a field that spans chunks, and that Buffer is a copy', () => {
    const start = Buffer.from(ANSWERS).indexOf('record');
    for (let offset = 1; offset < ANSWERS.length; offset++) {
      const chunks = cutAt(ANSWERS, [offset]);
      const { record } = decodeAnswerFrame(chunks).answers[0] as v1.Answer;
      const isCopy = offset >= start && offset < start + 'record'.length;
      // Erasing the chunks also erases a view into them, but not a copy.
      for (const chunk of chunks) chunk.fill(0);
      expect(record).toStrictEqual(isCopy ? Buffer.from('record') : new Uint8Array(6));
    }
  });

  test('has the keys and records of a batch, also empty ones', () => {
    const writes = [Buffer.from('key'), Buffer.alloc(0), Buffer.alloc(200, 1)];
    // The last two bytes are an unknown field.
    const encoded = Buffer.concat([v1.More.encode({ writes }).finish(), Buffer.of(16, 1)]);
    expect(fieldsOf(decodeMore(encoded))).toEqual(fieldsOf(writes));
  });
});
