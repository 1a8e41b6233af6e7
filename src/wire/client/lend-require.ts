// grpc-js is CommonJS. In an ESM bundle, esbuild replaces `require` by a function that throws
// "Dynamic require of process" unless it finds a global `require`. So there is one while grpc-js
// loads (load-grpc.ts). Outside of bundles, `require` is undefined here and nothing happens.

const isLent = typeof require === 'function' && !('require' in globalThis);
if (isLent) Reflect.set(globalThis, 'require', (id: string) => process.getBuiltinModule(id));

export function takeRequireBack(): void {
  if (isLent) Reflect.deleteProperty(globalThis, 'require');
}
