import { createRequire } from 'node:module';
import { fileURLToPath } from 'node:url';
import type { handleBidiStreamingCall, MethodDefinition, Server } from '@grpc/grpc-js';
import type * as Loader from '@grpc/proto-loader';
import type * as Reflection from '@grpc/reflection';

/**
 * The services that reflection describes: ours, and the health check. The paths are relative to the
 * compiled file.
 */
const PROTO_FILES = [
  fileURLToPath(new URL('../../../proto/quorate.proto', import.meta.url)),
  fileURLToPath(import.meta.resolve('grpc-health-check/proto/health/v1/health.proto')),
];

type Handler = handleBidiStreamingCall<unknown, unknown>;
type Method = MethodDefinition<unknown, unknown> & { readonly handle: Handler };

const methods = new Map<string, Method>();

/**
 * Adds reflection, for tools such as grpcurl. Reading the proto files would be most of the work of
 * a node's start, and few nodes are ever asked. So the library is loaded at the first call.
 */
export function addReflection(server: Pick<Server, 'addService'>): void {
  for (const version of ['v1', 'v1alpha']) {
    const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
    const info: MethodDefinition<unknown, unknown> = {
      path,
      requestStream: true,
      responseStream: true,
      requestSerialize: (request) => methodAt(path).requestSerialize(request),
      requestDeserialize: (bytes) => methodAt(path).requestDeserialize(bytes),
      responseSerialize: (response) => methodAt(path).responseSerialize(response),
      responseDeserialize: (bytes) => methodAt(path).responseDeserialize(bytes),
    };
    const handle: Handler = (stream) => methodAt(path).handle(stream);
    server.addService({ info }, { info: handle });
  }
}

function methodAt(path: string): Method {
  if (methods.size === 0) {
    const require = createRequire(import.meta.url);
    const { loadSync } = require('@grpc/proto-loader') as typeof Loader;
    const { ReflectionService } = require('@grpc/reflection') as typeof Reflection;
    new ReflectionService(loadSync(PROTO_FILES)).addToServer({
      addService(service, handlers) {
        for (const [name, method] of Object.entries(service)) {
          methods.set(method.path, { ...method, handle: handlers[name] as Handler });
        }
      },
    });
  }
  return methods.get(path) as Method;
}
