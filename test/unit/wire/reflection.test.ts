// A node offers gRPC server reflection, with which tools such as grpcurl learn its services.

import { readFileSync } from 'node:fs';
import { Client, credentials } from '@grpc/grpc-js';
import { loadSync, type ServiceDefinition } from '@grpc/proto-loader';
import descriptor, {
  type IDescriptorProto,
  type IFileDescriptorProto,
} from 'protobufjs-8/ext/descriptor.js';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { startFakeNode } from '../../support/fake-node.js';

/** For each service, the proto file that defines it. */
const SOURCES = {
  'quorate.v1.Kv': 'proto/quorate.proto',
  'grpc.health.v1.Health': 'node_modules/grpc-health-check/proto/health/v1/health.proto',
};

interface Answer {
  listServicesResponse: { service: { name: string }[] };
  fileDescriptorResponse: { fileDescriptorProto: [Buffer] };
}

const camel = (name = '') => name.replaceAll(/_(.)/g, (_, first: string) => first.toUpperCase());

let node: Awaited<ReturnType<typeof startFakeNode>>;
beforeAll(async () => void (node = await startFakeNode()));
afterAll(() => node.server.close(0));

describe.each(['v1', 'v1alpha'])('reflection %s', (version) => {
  async function ask(request: object): Promise<Answer> {
    const service = loadSync(
      `node_modules/@grpc/reflection/build/proto/grpc/reflection/${version}/reflection.proto`,
    )[`grpc.reflection.${version}.ServerReflection`] as ServiceDefinition;
    const { path, requestSerialize, responseDeserialize } = service['ServerReflectionInfo']!;
    const client = new Client(node.endpoint, credentials.createInsecure());
    const stream = client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
    const answers = await stream.end(request).toArray();
    client.close();
    return answers[0] as Answer;
  }

  test('lists the services', async () => {
    const { service } = (await ask({ listServices: '' })).listServicesResponse;
    expect(service.map(({ name }) => name).sort()).toEqual([
      'grpc.health.v1.Health',
      ...['Admin', 'Cluster', 'Kv', 'Peer'].map((name) => `quorate.v1.${name}`),
    ]);
  });

  test.each(Object.entries(SOURCES))(
    'describes %s with the fields of its file, by the rules of protoc',
    async (symbol, source) => {
      const { fileDescriptorResponse } = await ask({ fileContainingSymbol: symbol });
      const [bytes] = fileDescriptorResponse.fileDescriptorProto;
      const file = descriptor.FileDescriptorProto.decode(bytes) as IFileDescriptorProto;
      expect(file.syntax).toBe('proto3');
      const messages = withNested(file.messageType);
      const described = messages
        .filter(({ options }) => !options?.mapEntry)
        .flatMap(({ field = [] }) => field)
        .map((each) => `${each.proto3Optional ? 'optional ' : ''}${each.name} = ${each.number}`);
      const text = readFileSync(source, 'utf8').replaceAll(/\/\/.*/g, '');
      // Matches each field of the proto file, such as `optional uint32 limit = 3`.
      const written = [...text.matchAll(/(optional )?[\w.>]+ ([a-z]\w* = \d+)/g)];
      expect(described.sort()).toEqual(written.map(([, rule = '', rest]) => rule + rest).sort());
      messages.forEach(expectValid);
    },
  );
});

function withNested(messages: IDescriptorProto[] = []): IDescriptorProto[] {
  return messages.flatMap((message) => [message, ...withNested(message.nestedType)]);
}

/**
 * Expects what protoc would generate for JSON names, the entry types of maps, and optional fields.
 */
function expectValid({ field = [], nestedType = [], oneofDecl = [] }: IDescriptorProto): void {
  for (const { name, jsonName } of field) expect(jsonName || name).toBe(camel(name));
  for (const entry of nestedType.filter(({ options }) => options?.mapEntry)) {
    const map = field.find(({ typeName }) => typeName === entry.name);
    expect(entry.name).toBe(camel(`_${map?.name}_entry`));
    expect(entry.field?.map(({ name }) => name)).toEqual(['key', 'value']);
  }
  // Each optional field has a oneof to itself, and these come after the real ones.
  const optional = field.filter(({ proto3Optional }) => proto3Optional);
  expect(optional.map(({ oneofIndex }) => oneofIndex)).toEqual(
    [...oneofDecl.keys()].slice(oneofDecl.length - optional.length),
  );
}
