import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { bytesCodec, jsonCodec, textCodec } from '../../../src/client/api/codecs/codec.js';

const SEED = 20_260_103;

describe('codecs', () => {
  test('decode exactly what they have encoded', () => {
    fc.assert(
      fc.property(fc.uint8Array(), (value) => {
        expect(bytesCodec.decode(bytesCodec.encode(value))).toEqual(value);
      }),
      { seed: SEED },
    );
    fc.assert(
      fc.property(fc.string({ unit: 'binary' }), (value) => {
        expect(textCodec.decode(textCodec.encode(value))).toBe(value);
      }),
      { seed: SEED },
    );
    fc.assert(
      fc.property(fc.jsonValue(), (value) => {
        expect(jsonCodec.decode(jsonCodec.encode(value))).toEqual(
          JSON.parse(JSON.stringify(value)),
        );
      }),
      { seed: SEED },
    );
  });

  test('for text reject bytes that are not UTF-8, and name the codec that reads them', () => {
    expect(() => textCodec.decode(Uint8Array.of(0xff, 0xfe))).toThrow(/bytesCodec/);
    expect(() => jsonCodec.decode(Uint8Array.of(0xff))).toThrow(/bytesCodec/);
    expect(() => jsonCodec.decode(Buffer.from('{'))).toThrow(/not JSON/);
  });

  test('for text keep a byte order mark', () => {
    expect(textCodec.decode(textCodec.encode('\u{feff}x'))).toBe('\u{feff}x');
  });

  test('for text reject half a surrogate pair, because different texts would become the same bytes', () => {
    expect(() => textCodec.encode('\ud800')).toThrow(/surrogate/);
    expect(() => textCodec.encode('a\udfff')).toThrow(/surrogate/);
    expect(textCodec.decode(textCodec.encode('\u{1f600}'))).toBe('\u{1f600}');
  });

  test('refuse values that they cannot encode', () => {
    expect(() => jsonCodec.encode(undefined)).toThrow(/cannot be written as JSON/);
    expect(() => textCodec.encode(7 as unknown as string)).toThrow(
      /must be a string, got number; .*jsonCodec/,
    );
    expect(() => bytesCodec.encode('x' as unknown as Uint8Array)).toThrow(/must be a Uint8Array/);
  });

  test('for bytes return copies, which stay valid', () => {
    const frame = Uint8Array.of(1, 2, 3);
    const decoded = bytesCodec.decode(frame);
    frame[0] = 9;
    expect(decoded[0]).toBe(1);
  });
});
