// Sends requests with overlong lists to a real gRPC server whose coordinator is a fake.

import { join } from 'node:path';
import { Client, credentials } from '@grpc/grpc-js';
import protobuf from 'protobufjs-8';
import { afterAll, beforeAll, expect, test, vi } from 'vitest';
import { invalidArgument } from '../../../src/core/errors.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { checkLists } from '../../../src/wire/messages/list-limits.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { decodePageRequest } from '../../../src/wire/messages/range-codec.js';
import { passThrough } from '../../../src/wire/messages/services.js';
import { ChannelResponder } from '../../../src/wire/server/channel-responder.js';
import { startFakeNode, type FakeNode } from '../../support/fake-node.js';
import { ROOT } from '../../support/paths.js';
import { endOf, HELLO, openRaw } from './raw-client.js';

let node: FakeNode;
let client: Client;

beforeAll(async () => {
  node = await startFakeNode();
  client = new Client(node.endpoint, credentials.createInsecure());
});

afterAll(async () => {
  client.close();
  await node.server.close(500);
});

const root = new protobuf.Root().loadSync(join(ROOT, 'proto/quorate.proto'), { keepCase: true });
root.resolveAll();

/** Returns each list of a message, as the path of fields that leads to it. */
function findLists({ fieldsArray }: protobuf.Type): protobuf.Field[][] {
  return fieldsArray.flatMap((field) => {
    const nested = field.resolvedType instanceof protobuf.Type ? findLists(field.resolvedType) : [];
    const own = field.repeated || field.map ? [[field]] : [];
    return [...own, ...nested.map((path) => [field, ...path])];
  });
}

const encodeField = (id: number, bytes: Uint8Array) =>
  Buffer.from(
    protobuf.Writer.create()
      .uint32(id * 8 + 2)
      .bytes(bytes)
      .finish(),
  );
const repeat = (bytes: Uint8Array, times: number) => Buffer.alloc(bytes.length * times, bytes);

const requestTypes = [
  ...['Kv', 'Cluster', 'Admin']
    .flatMap((service) => root.lookupService(service).methodsArray)
    .filter(({ requestStream }) => !requestStream)
    .map(({ requestType }) => root.lookupType(requestType)),
  // These are sent on a channel.
  root.lookupType('Hello'),
  root.lookupType('RangeRequest'),
];

test.each(
  requestTypes.flatMap((type) =>
    findLists(type).map(
      (path) => [type.name, path.map(({ name }) => name).join('.'), path] as const,
    ),
  ),
)('the list in %s named %s has a limit', (type, name, path) => {
  // One element, wrapped in its messages. Repeating them all makes a decoder merge the lists.
  const one = path.reduceRight((bytes, { id }) => encodeField(id, bytes), Buffer.from([8, 1]));
  const generated = v1[type as keyof typeof v1];
  expect(checkLists(generated, one)).toBeGreaterThan(0);
  expect(() => checkLists(generated, repeat(one, 10_001))).toThrow(
    `${name}: too many, the limit is`,
  );
});

const callBatch = (items: number) =>
  new Promise<string | number>((resolve) => {
    const request = repeat(encodeField(1, Buffer.from([18, 1, 107])), items);
    client.makeUnaryRequest(
      '/quorate.v1.Kv/Batch',
      passThrough,
      passThrough,
      request,
      (error, bytes) =>
        resolve(error?.details ?? v1.BatchResponse.decode(bytes as Buffer).results.length),
    );
  });

test('a batch with an item too many is refused without being decoded', async () => {
  using decode = vi.spyOn(v1.BatchItem, 'decode');
  expect(await callBatch(10_001)).toContain('items: too many, the limit is 10000');
  expect(decode).not.toHaveBeenCalled();
});

test('full batches wait for memory before they are decoded, and all complete', async () => {
  let [open, mostOpen] = [0, 0];
  const decodeRequest = v1.BatchRequest.decode.bind(v1.BatchRequest);
  const encodeResponse = v1.BatchResponse.encode.bind(v1.BatchResponse);
  using decode = vi.spyOn(v1.BatchRequest, 'decode');
  using encode = vi.spyOn(v1.BatchResponse, 'encode');
  decode.mockImplementation((bytes) => {
    mostOpen = Math.max(mostOpen, ++open);
    return decodeRequest(bytes);
  });
  encode.mockImplementation((response) => {
    open--;
    return encodeResponse(response);
  });
  const results = await Promise.all(Array.from({ length: 6 }, () => callBatch(10_000)));
  expect(results).toEqual(Array(6).fill(10_000));
  expect(mostOpen).toBeLessThan(6);
});

test('the poll of a watch group is checked before it is decoded', () => {
  const body = encodeField(25, repeat(Buffer.from([5 * 8, 1]), 10_001));
  expect(() => decodePageRequest(new v1.Call({ body }))).toThrow('group.removed: too many');
});

const batchOfWrites = (index: number) => ({
  id: 1 + index * 4_096,
  kind: v1.CallKind.CALL_PUT,
  body: repeat(Buffer.from([10, 0]), 2 * 4_095),
});

test.each([
  ['hello.knows', { hello: { knows: Array(1_025).fill('') } }],
  ['cancelled', { cancelled: Array(262_145).fill(1) }],
  ['calls', { calls: Array.from({ length: 17 }, (_, index) => batchOfWrites(index)) }],
])('a frame with too many %s ends its channel', async (field, frame) => {
  const channel = openRaw(client);
  channel.stream.write(new FrameWriter().hello(HELLO).finish());
  channel.stream.write(Buffer.from(v1.CallFrame.encode(frame).finish()));
  expect(await endOf(channel)).toMatchObject({
    code: 'INVALID_ARGUMENT',
    message: expect.stringContaining(`${field}: too many`),
  });
});

test('the refusals of invalid calls capture no stack trace, which would stall the node', async () => {
  const responder = ChannelResponder.prototype as unknown as { refuse(...args: unknown[]): void };
  using refuse = vi.spyOn(responder, 'refuse');
  const channel = openRaw(client);
  channel.stream.write(new FrameWriter().hello(HELLO).finish());
  const calls = [{ ...batchOfWrites(0), version: Buffer.of(1) }];
  channel.stream.end(Buffer.from(v1.CallFrame.encode({ calls }).finish()));
  await endOf(channel);
  const stacks = refuse.mock.calls.map((args) => (args[2] as Error).stack);
  expect(stacks).toHaveLength(4_096);
  expect(stacks.find((stack) => stack?.includes('\n'))).toBeUndefined();
  expect(invalidArgument('key', 'elsewhere').stack).toContain('\n');
});
