import type { Form, ReleasedWire } from './wire-form.js';
import type { TappedStream } from './wire-tap.js';

/** One call of a release and its answer, each in its own frame. A batch is one exchange. */
export interface Exchange {
  readonly service: 'Kv' | 'Peer';
  /** The kind of the call, or `greeting` for the first exchange of a channel. */
  readonly name: string;
  readonly sent: Buffer;
  readonly answered: Buffer;
}

/** Larger exchanges are not recorded, because they cover no further fields. */
const MOST_BYTES = 4_096;

export type Message = Form & { readonly id?: number };

/** The calls in a frame, in order. A batch is split into its calls. */
export function callsIn(wire: ReleasedWire, frame: Uint8Array): Message[] {
  const { calls = [] } = wire.decode('CallFrame', frame) as { calls?: Message[] };
  return calls.flatMap((call) => {
    const { body, ...first } = call;
    const isWrite = call['kind'] === 'CALL_PUT' || call['kind'] === 'CALL_APPLY';
    if (!isWrite || body === undefined) return [call];
    const { writes = [] } = wire.decode('More', bytesOf(body)) as { writes?: string[] };
    const rest = Array.from({ length: writes.length / 2 }, (_, i) => ({
      ...first,
      id: (call.id ?? 0) + i + 1,
      key: writes[2 * i],
      record: writes[2 * i + 1],
    }));
    return [first, ...rest];
  });
}

/** The answers that a frame carries, one for each call. */
export function answersIn(wire: ReleasedWire, frame: Uint8Array): Message[] {
  const { answers = [] } = wire.decode('AnswerFrame', frame) as { answers?: Message[] };
  return answers.flatMap(({ more = 0, ...answer }) =>
    Array.from({ length: 1 + (more as number) }, (_, i) => ({
      ...answer,
      id: (answer.id ?? 0) + i,
    })),
  );
}

function bytesOf(base64: unknown): Buffer {
  return Buffer.from(base64 as string, 'base64');
}

/** A line for each: service, name, and the two frames in hexadecimal. */
export function writeExchanges(exchanges: readonly Exchange[]): string {
  return exchanges
    .map(({ service, name, sent, answered }) =>
      [service, name, sent.toString('hex'), answered.toString('hex')].join(' '),
    )
    .map((line) => `${line}\n`)
    .join('');
}

export function readExchanges(text: string): Exchange[] {
  return text
    .trimEnd()
    .split('\n')
    .map((line) => {
      const [service, name = '', sent = '', answered = ''] = line.split(' ');
      return {
        service: service as Exchange['service'],
        name,
        sent: Buffer.from(sent, 'hex'),
        answered: Buffer.from(answered, 'hex'),
      };
    });
}

/**
 * The smallest recorded exchange of each kind. Two exchanges are of one kind if they set the same
 * fields, at all depths. Calls keep the exact bytes that were sent.
 */
export function examplesOf(wire: ReleasedWire, streams: readonly TappedStream[]): Exchange[] {
  const smallest = new Map<string, Exchange>();
  for (const stream of streams) {
    for (const exchange of exchangesOf(wire, stream)) {
      const kind = shapeOf(wire, exchange);
      const known = smallest.get(kind);
      const size = sizeOf(exchange);
      if (size <= MOST_BYTES && size < (known === undefined ? Infinity : sizeOf(known))) {
        smallest.set(kind, exchange);
      }
    }
  }
  return [...smallest.keys()].sort().map((kind) => smallest.get(kind) as Exchange);
}

function sizeOf({ sent, answered }: Exchange): number {
  return sent.length + answered.length;
}

function exchangesOf(wire: ReleasedWire, { sent, answered }: TappedStream): Exchange[] {
  const greeting = greetingOf(wire, sent[0], answered[0]);
  if (greeting === undefined) return [];
  const { service } = greeting;
  const answers = new Map<number, Message>();
  for (const frame of answered) {
    for (const answer of answersIn(wire, frame)) answers.set(answer.id ?? 0, answer);
  }
  const exchanges = [greeting];
  for (const frame of sent) {
    const { calls = [] } = wire.decode('CallFrame', frame) as { calls?: Message[] };
    for (const call of calls) {
      const alone = wire.encode('CallFrame', { calls: [call] });
      if (!frame.includes(alone))
        throw new Error(`A call was sent otherwise: ${frame.toString('hex')}`);
      const replies = callsIn(wire, alone).map(({ id = 0 }) => answers.get(id));
      if (replies.includes(undefined)) continue;
      const reply = wire.encode('AnswerFrame', { answers: replies });
      exchanges.push({ service, name: String(call['kind']), sent: alone, answered: reply });
    }
  }
  return exchanges;
}

/** Undefined: the stream is no channel. */
function greetingOf(
  wire: ReleasedWire,
  sent: Buffer | undefined,
  answered: Buffer | undefined,
): Exchange | undefined {
  if (sent === undefined || answered === undefined) return undefined;
  try {
    const { hello } = wire.decode('CallFrame', sent) as { hello?: Form };
    const { welcome } = wire.decode('AnswerFrame', answered) as { welcome?: Form };
    if (hello?.['protocol'] === undefined || hello['protocol'] !== welcome?.['protocol'])
      return undefined;
    const service = hello['node_id'] === undefined ? 'Kv' : 'Peer';
    return { service, name: 'greeting', sent, answered };
  } catch {
    return undefined;
  }
}

/** Which fields are set on both sides, with the values that are names. */
function shapeOf(wire: ReleasedWire, { service, name, sent, answered }: Exchange): string {
  const both =
    name === 'greeting'
      ? [wire.decode('CallFrame', sent), wire.decode('AnswerFrame', answered)]
      : [
          callsIn(wire, sent).map((call) => wire.call(call)),
          answersIn(wire, answered).map((answer) => wire.answer(answer, name)),
        ];
  const run = name !== 'greeting' && callsIn(wire, sent).length > 1 ? ' run' : '';
  return `${service} ${name}${run} ${[...new Set(fieldsOf(both, ''))].sort().join(' ')}`;
}

/** Enum fields. Messages that differ in one of them are of different kinds. */
const NAMES = new Set(['kind', 'code', 'outcome', 'consistency', 'state', 'status']);

function fieldsOf(value: unknown, path: string): string[] {
  if (Array.isArray(value)) return value.flatMap((each) => fieldsOf(each, path));
  if (typeof value !== 'object' || value === null) return [path];
  return Object.entries(value).flatMap(([name, inner]) =>
    NAMES.has(name) ? [`${path}.${name}=${String(inner)}`] : fieldsOf(inner, `${path}.${name}`),
  );
}
