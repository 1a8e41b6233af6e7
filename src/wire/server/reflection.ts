import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import type { handleBidiStreamingCall, MethodDefinition, Server } from '@grpc/grpc-js';
import type * as Reflection from '@grpc/reflection';
import type * as Protobuf from 'protobufjs-8';
import type * as Descriptor from 'protobufjs-8/ext/descriptor.js';

/** The files that reflection describes, by the names under which other files would import them. */
const PROTO_FILES = {
  'quorate.proto': new URL('../../../proto/quorate.proto', import.meta.url),
  'grpc/health/v1/health.proto': new URL(
    import.meta.resolve('grpc-health-check/proto/health/v1/health.proto'),
  ),
};

const require = createRequire(import.meta.url);

type Handler = handleBidiStreamingCall<unknown, unknown>;
type Method = MethodDefinition<unknown, unknown> & { readonly handle: Handler };

/** The library's reflection methods, by gRPC path. Empty until the library is loaded. */
const loadedMethods = new Map<string, Method>();

/**
 * Adds gRPC server reflection, for tools such as grpcurl. Parsing the proto files would dominate a
 * node's startup time, and few nodes ever receive such a call. So the library is loaded on the
 * first call.
 */
export function addReflection(server: Pick<Server, 'addService'>): void {
  for (const version of ['v1', 'v1alpha']) {
    const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
    const info: MethodDefinition<unknown, unknown> = {
      path,
      requestStream: true,
      responseStream: true,
      requestSerialize: (request) => loadMethod(path).requestSerialize(request),
      requestDeserialize: (bytes) => loadMethod(path).requestDeserialize(bytes),
      responseSerialize: (response) => loadMethod(path).responseSerialize(response),
      responseDeserialize: (bytes) => loadMethod(path).responseDeserialize(bytes),
    };
    const handle: Handler = (stream) => loadMethod(path).handle(stream);
    server.addService({ info }, { info: handle });
  }
}

/**
 * Returns the library's implementation of a reflection method, and loads the library if necessary.
 */
function loadMethod(path: string): Method {
  if (loadedMethods.size === 0) {
    const { ReflectionService } = require('@grpc/reflection') as typeof Reflection;
    const fileDescriptorProtos = Object.entries(PROTO_FILES).map(describeFile);
    // The library reads only the file descriptors from a package definition, so one dummy type is
    // enough.
    const format = 'Protocol Buffer 3 EnumDescriptorProto';
    // The library offers its handlers only by adding them to a server, so a fake server collects
    // them.
    new ReflectionService({ all: { format, type: {}, fileDescriptorProtos } }).addToServer({
      addService(service, handlers) {
        for (const [name, method] of Object.entries(service)) {
          loadedMethods.set(method.path, { ...method, handle: handlers[name] as Handler });
        }
      },
    });
  }
  return loadedMethods.get(path) as Method;
}

/**
 * Returns the encoded FileDescriptorProto. Other languages reject the one that `@grpc/proto-loader`
 * produces.
 */
function describeFile([name, url]: [string, URL]): Buffer {
  const { parse } = require('protobufjs-8') as typeof Protobuf;
  const { FileDescriptorProto } = require('protobufjs-8/ext/descriptor.js') as typeof Descriptor;
  const { root } = parse(readFileSync(url, 'utf8'), { keepCase: true });
  root.resolveAll();
  const [file] = root.toDescriptor('proto3').file;
  file?.messageType?.forEach(nameMapEntries);
  return Buffer.from(FileDescriptorProto.encode({ ...file, name }).finish());
}

/**
 * Fixes the names of map entry types. For a map `some_texts` it must be `SomeTextsEntry`, but
 * protobufjs generates `Some_texts`.
 */
function nameMapEntries({ field = [], nestedType = [] }: Descriptor.IDescriptorProto): void {
  for (const nested of nestedType) {
    nameMapEntries(nested);
    const map = field.find(({ typeName }) => typeName === nested.name);
    if (map === undefined || nested.options?.mapEntry !== true) continue;
    const camel = nested.name?.replaceAll(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    nested.name = map.typeName = `${camel}Entry`;
  }
}
