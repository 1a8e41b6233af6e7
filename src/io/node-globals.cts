// Jest's jsdom environment removes Node.js globals that grpc-js, protobufjs and level need. The
// package's entry points import this file first, to restore any that are missing. It is CommonJS
// because Jest runs all CommonJS dependencies before the first ES module.

globalThis.setImmediate ??= process.getBuiltinModule('node:timers').setImmediate;
globalThis.TextDecoder ??= process.getBuiltinModule('node:util').TextDecoder;
globalThis.TextEncoder ??= process.getBuiltinModule('node:util').TextEncoder;
