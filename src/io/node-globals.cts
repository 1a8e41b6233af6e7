// The jsdom environment of jest removes globals of Node.js that grpc-js, protobufjs and level need.
// Entry points import this first, and it puts back those that are missing. It is CommonJS, because
// jest runs all CommonJS dependencies before the first ES module.

globalThis.setImmediate ??= process.getBuiltinModule('node:timers').setImmediate;
globalThis.TextDecoder ??= process.getBuiltinModule('node:util').TextDecoder;
globalThis.TextEncoder ??= process.getBuiltinModule('node:util').TextEncoder;
