// The test plays the node n2 of another release against a real server, n1, which speaks protocol 3.
// A hello has the range from `protocol` to `highestProtocol`, the features that the sender `knows`,
// and those that it `needs` because its cluster has finalized them.

import { Client, credentials } from '@grpc/grpc-js';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { gossipUpdatesFromWire } from '../../../src/wire/messages/rpc-fields.js';
import { receiptFromWire } from '../../../src/wire/messages/codec.js';
import { checkWelcome, buildNodeHello } from '../../../src/wire/messages/handshake.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { statusFromWire, statusToWire } from '../../../src/wire/messages/reports.js';
import { PEER_SERVICE } from '../../../src/wire/messages/services.js';
import { codeFromWire, outcomeFromWire } from '../../../src/wire/messages/status.js';
import { startFakeNode, STATUS, until, welcomeOf, type FakeNode } from '../../support/fake-node.js';
import { endOf, greet, openRaw, send, type RawChannel } from './raw-client.js';

/** Field 99, of no bytes. No message has it. */
const UNKNOWN_FIELD = Buffer.from('9a0600', 'hex');
const UNKNOWN_NUMBER: number = 99;
const EARLIER = { knows: KNOWN_FEATURES.filter((name) => name !== 'finalize') };
const PING = { kind: v1.CallKind.CALL_PING };

let node: FakeNode;
let client: Client;
/** The features that n1 has finalized. */
let needs: string[];

beforeEach(async () => {
  needs = [];
  node = await startFakeNode({ needs });
  client = new Client(node.endpoint, credentials.createInsecure());
});

afterEach(async () => {
  client.close();
  await node.server.close(0);
});

function peerThatSays(hello: v1.Hello.$Properties): RawChannel {
  const channel = openRaw(client, PEER_SERVICE.channel);
  greet(channel, { ...buildNodeHello('n2', welcomeOf()), ...hello });
  return channel;
}

/** Returns 'ok', or the error code and the outcome, which is `none` if the call had no effect. */
async function answerTo(channel: RawChannel, call: v1.Call.$Properties): Promise<string> {
  const id = channel.answers.length + 1;
  send(channel, { id, ...call });
  await until(() => channel.answers.length === id);
  const { code, outcome } = channel.answers.at(-1) as v1.Answer;
  const error = codeFromWire(code);
  return error === undefined ? 'ok' : `${error}, ${outcomeFromWire(outcome)}`;
}

describe('a node of a later release', () => {
  test('is served if the two share a protocol', async () => {
    const channel = peerThatSays({
      protocol: 2,
      highestProtocol: 7,
      knows: [...KNOWN_FEATURES, 'later'],
    });
    expect(await answerTo(channel, PING)).toBe('ok');
    expect(
      checkWelcome({ protocol: 3, highestProtocol: 7, knows: [...KNOWN_FEATURES] }, 'n2'),
    ).toBeUndefined();
  });

  test('is refused with both ranges if they share none', async () => {
    const { message } = await endOf(peerThatSays({ protocol: 4, highestProtocol: 7 }));
    expect(message).toBe('node n1 speaks protocol 3, node n2 speaks 4 to 7');
  });

  test('is refused if it has finalized what this one does not know', async () => {
    const { message } = await endOf(peerThatSays({ needs: ['later'] }));
    expect(message).toMatch(/\(later\); upgrade n1$/);
  });

  test('is told that its new calls are not supported, and its new fields are ignored', async () => {
    const channel = peerThatSays({});
    // A background RPC whose only field is of an unknown kind.
    const ask = { kind: v1.CallKind.CALL_ASK, body: UNKNOWN_FIELD };
    expect(await answerTo(channel, { kind: UNKNOWN_NUMBER })).toBe('NOT_SUPPORTED, none');
    expect(await answerTo(channel, ask)).toBe('NOT_SUPPORTED, none');
    channel.stream.write(UNKNOWN_FIELD);
    expect(await answerTo(channel, { ...PING, body: UNKNOWN_FIELD })).toBe('ok');
  });

  test('may use new words in reports, receipts and gossip', () => {
    const status = v1.NodeStatus.encode({ ...statusToWire(STATUS), state: 'later' }).finish();
    expect(statusFromWire(v1.NodeStatus.decode(status)).state).toBe('later');
    expect(receiptFromWire({ replicas: [{ result: 'later' }] }).replicas[0]?.result).toBe('later');
    // An update with an unknown status is skipped. 'rumours' names the proto field in errors.
    const update = { nodeId: 'n3', address: 'n3:1', generation: 1 };
    expect(
      gossipUpdatesFromWire([{ ...update, status: UNKNOWN_NUMBER }, update], 'rumours'),
    ).toEqual([{ ...update, status: 'alive' }]);
  });
});

describe('a peer that is too old', () => {
  const knows = KNOWN_FEATURES.filter((name) => name !== 'key-groups');
  const NODE_REFUSAL = {
    code: 'INCOMPATIBLE',
    message: expect.stringMatching(/too old.*; install 0\.11\.0 on every node/),
  };

  test('is refused with the way to upgrade if it is a node', async () => {
    expect(await endOf(peerThatSays({ knows }))).toMatchObject(NODE_REFUSAL);
    expect(checkWelcome({ protocol: 3, knows }, 'n2')).toMatchObject(NODE_REFUSAL);
  });

  test('is refused with the way to upgrade if it is an SDK', async () => {
    const sdk = openRaw(client);
    greet(sdk, { protocol: 3, knows: [] });
    expect(await endOf(sdk)).toMatchObject({
      code: 'INCOMPATIBLE',
      message: expect.stringMatching(/too old.*; upgrade its SDK or kvctl to 0\.11\.0/),
    });
  });

  test('is refused by the calls with which administrative commands begin', async () => {
    const old = await startFakeNode({ knows });
    const admin = openUnaryClient(old.endpoint, { timeoutMs: 20_000 });
    onTestFinished(async () => {
      admin.close();
      await old.server.close(0);
    });
    await expect(admin.describe()).rejects.toMatchObject(NODE_REFUSAL);
    await expect(admin.status()).rejects.toMatchObject(NODE_REFUSAL);
  });
});

test('finalizing shuts out earlier nodes, also on open channels, and no clients', async () => {
  const open = peerThatSays(EARLIER);
  expect(await answerTo(open, PING)).toBe('ok');
  needs.push('finalize');
  expect(await answerTo(open, PING)).toBe('INCOMPATIBLE, none');
  expect((await endOf(peerThatSays(EARLIER))).message).toMatch(/upgrade n2$/);
  expect(await answerTo(peerThatSays({}), PING)).toBe('ok');
  const sdk = openRaw(client);
  greet(sdk);
  expect(await answerTo(sdk, PING)).toBe('ok');
});

test.each(['earlier', 'later'])(
  'each channel is judged by its own release, if the %s release says hello last',
  async (last) => {
    const open = async (hello: v1.Hello.$Properties): Promise<RawChannel> => {
      const channel = peerThatSays(hello);
      expect(await answerTo(channel, PING)).toBe('ok');
      return channel;
    };
    // The hello of a process that has ended can arrive after that of its upgraded successor.
    const first = await open(last === 'earlier' ? {} : EARLIER);
    const second = await open(last === 'earlier' ? EARLIER : {});
    const [earlier, later] = last === 'earlier' ? [second, first] : [first, second];
    needs.push('finalize');
    expect(await answerTo(later, PING)).toBe('ok');
    expect(await answerTo(earlier, PING)).toBe('INCOMPATIBLE, none');
  },
);
