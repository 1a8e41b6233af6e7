import protobuf from 'protobufjs-8/minimal.js';

/**
 * The type that protobufjs declares for 64-bit fields. They are numbers here, which it allows only
 * for generated code.
 */
type Declared = ReturnType<protobuf.Reader['uint64']>;

const MAX_VARINT_BYTES = 10;

/**
 * Reads 64-bit fields as numbers. All our fields stay below 2^53, so they are exact. uint64 and
 * sint64 are the only 64-bit types in use.
 *
 * protobufjs returns objects instead if it finds the package `long`. It has a switch for that, but
 * for the whole process, and the application may decode its own messages. So the switch is left
 * alone.
 */
class NumberReader extends protobuf.Reader {
  static override create(bytes: Uint8Array): NumberReader {
    return new NumberReader(bytes);
  }

  override uint64(): Declared {
    return this.#varint() as unknown as Declared;
  }

  override sint64(): Declared {
    const value = this.#varint();
    return (value % 2 === 0 ? value / 2 : -(value + 1) / 2) as unknown as Declared;
  }

  #varint(): number {
    let value = 0;
    let unit = 1;
    for (let i = 0; i < MAX_VARINT_BYTES; i++) {
      if (this.pos >= this.len) throw new RangeError(`index out of range: ${this.pos}`);
      const byte = this.buf[this.pos++] as number;
      value += (byte & 0x7f) * unit;
      if (byte < 0x80) return value;
      unit *= 0x80;
    }
    throw new Error('invalid varint encoding');
  }
}

/**
 * The runtime of the generated code (pbjs --dependency): protobufjs, without the state that it
 * shares in the process.
 */
const runtime = { ...protobuf, Reader: NumberReader, roots: {} };
runtime.util = Object.create(protobuf.util, { Long: { value: null } }) as never;

export { runtime as default };
