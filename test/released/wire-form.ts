import protobuf from 'protobufjs';

/**
 * A message as plain data: bytes in base64, and enum values by name. Unset fields are left out.
 */
export type Form = { readonly [field: string]: unknown };

/** For each kind of call, the message types of its body and of its response's body. */
const BODIES: Readonly<Record<string, readonly [call: string, answer: string]>> = {
  CALL_PUT: ['More', 'More'],
  CALL_APPLY: ['More', 'More'],
  CALL_SCAN: ['RangeRequest', 'RangePage'],
  CALL_REPLICA_SCAN: ['RangeRequest', 'RangePage'],
  CALL_PING: ['Ping', 'Pong'],
  CALL_ASK: ['Ask', 'AskReply'],
};

/** Reads and writes messages by the proto file of a release, and so ignores newer fields. */
export class ReleasedWire {
  readonly #root: protobuf.Root;

  constructor(proto: string) {
    this.#root = protobuf.parse(proto, { keepCase: true }).root;
  }

  decode(message: string, bytes: Uint8Array): Form {
    const type = this.#root.lookupType(`quorate.v1.${message}`);
    return type.toObject(type.decode(bytes), {
      enums: String,
      longs: Number,
      bytes: String,
      arrays: false,
    });
  }

  encode(message: string, form: Form): Buffer {
    const type = this.#root.lookupType(`quorate.v1.${message}`);
    return Buffer.from(type.encode(type.fromObject(form)).finish());
  }

  /** Decodes a call's body, and drops the id and the timeout, which differ each time. */
  call(call: Form): Form {
    const { id: _, timeout_ms: __, ...rest } = call;
    return this.#withBody(rest, 0, String(call['kind']));
  }

  /** Decodes the body of a response to a call of this kind, and drops the id. */
  answer(answer: Form, kind: string): Form {
    const { id: _, ...rest } = answer;
    return this.#withBody(rest, 1, kind);
  }

  #withBody(form: Form, side: 0 | 1, kind: string): Form {
    const message = BODIES[kind]?.[side];
    const { body } = form;
    if (message === undefined || body === undefined) return form;
    return { ...form, body: this.decode(message, Buffer.from(body as string, 'base64')) };
  }
}
