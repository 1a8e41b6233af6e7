// Tests that importing the SDK has no side effects on the libraries that an application also uses.

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { expect, test } from 'vitest';
import { startTestStore } from '../../../src/testing/test-store.js';

/**
 * Returns the output of a program. The program runs in a new process, because the test's process
 * has already loaded the SDK.
 */
async function runProgram(program: string, ...args: string[]): Promise<string> {
  const flags = ['--input-type=module', '--eval', program, ...args];
  const env = { ...process.env, FORCE_COLOR: '0' };
  return (await promisify(execFile)(process.execPath, flags, { env })).stdout;
}

const UNSAFE_INTEGER = '9007199254740993';

/** Decodes its own message with the number 2^53 + 1, before and after importing the SDK. */
const PROTOBUF_PROGRAM = `
import { deepStrictEqual } from 'node:assert';
import protobuf from 'protobufjs';

function decoded() {
  const { root } = protobuf.parse('syntax = "proto3"; message Account { uint64 id = 1; }');
  const account = root.lookupType('Account');
  return String(account.decode(account.encode({ id: '${UNSAFE_INTEGER}' }).finish()).id);
}
const shared = () => [decoded(), protobuf.util.Long, Object.keys(protobuf.roots)];
const before = shared();
await import('quorate');
deepStrictEqual(shared(), before);
console.log(decoded());
`;

test('importing the package does not change how the application uses protobufjs', async () => {
  expect(await runProgram(PROTOBUF_PROGRAM)).toBe(`${UNSAFE_INTEGER}\n`);
});

/** Prints what it has read, and then whether grpc-js is loaded, before and after importing it. */
const GRPC_PROGRAM = `
import { createRequire } from 'node:module';
import { connect } from 'quorate';

const { cache } = createRequire(import.meta.url);
const hasGrpc = () => Object.keys(cache).some((file) => file.includes('grpc-js'));
const kv = await connect({ endpoints: process.argv[1], timeoutMs: 60_000, connectTimeoutMs: 60_000 });
await kv.put('a', 'read');
for await (const { value } of kv.scan()) console.log(value);
await kv.close();
console.log(hasGrpc());
await import('@grpc/grpc-js');
console.log(hasGrpc());
`;

test('a program that uses the SDK loads no grpc-js', async () => {
  await using store = await startTestStore();
  expect(await runProgram(GRPC_PROGRAM, store.endpoints)).toBe('read\nfalse\ntrue\n');
});
