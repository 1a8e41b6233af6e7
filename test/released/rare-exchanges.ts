import type { Exchange } from './exchanges.js';
import type { Form, ReleasedWire } from './wire-form.js';

const HORIZON = Buffer.from('0192a1b2c3d400010123456789abcdef', 'hex');
const ALL_PARTITIONS = Buffer.alloc(32, 0xff);
const KEY = Buffer.from('key');

/**
 * Calls between nodes and their responses, with the proto file's field names. A `body` is written
 * as `{ MessageName: fields }`, and is encoded later.
 */
const CALLS: readonly (readonly [call: Form, answer: Form])[] = [
  [
    ask({ release_fence: { partition: 3, fence: HORIZON, promised: HORIZON } }),
    reply({ release_fence: {} }),
  ],
  [
    ask({ promises: { partitions: ALL_PARTITIONS, after: KEY } }),
    reply({ promises: { keys: [KEY], ballots: HORIZON, more: true } }),
  ],
  [{ kind: 'CALL_COPY', key: KEY, record: HORIZON, fence: HORIZON, placement_version: 1 }, {}],
  [
    { kind: 'CALL_APPLY', key: KEY, record: HORIZON, placement_version: 1 },
    { code: 'ERROR_STORE_FAILED', outcome: 'UNKNOWN', message: 'the disk failed' },
  ],
  [
    { kind: 'CALL_PREPARE', key: KEY, version: HORIZON, placement_version: 1 },
    { code: 'ERROR_REFUSED', message: 'too low', version: HORIZON },
  ],
];

function ask(message: Form): Form {
  return { kind: 'CALL_ASK', body: { Ask: message } };
}

function reply(message: Form): Form {
  return { body: { AskReply: message } };
}

/** Exchanges that occur only when several things fail at once, encoded by the release's proto. */
export function rareExchanges(wire: ReleasedWire): Exchange[] {
  const withBody = (form: Form): Form => {
    const [message, body] = Object.entries(form['body'] ?? {})[0] ?? [];
    return message === undefined ? form : { ...form, body: wire.encode(message, body as Form) };
  };
  return CALLS.map(([call, answer]) => ({
    service: 'Peer',
    name: String(call['kind']),
    sent: wire.encode('CallFrame', { calls: [{ ...withBody(call), id: 1, timeout_ms: 1_000 }] }),
    answered: wire.encode('AnswerFrame', { answers: [{ ...withBody(answer), id: 1 }] }),
  }));
}
