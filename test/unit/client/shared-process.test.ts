import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import protobuf from 'protobufjs';
import { expect, test } from 'vitest';

const BEYOND_NUMBERS = '9007199254740993';

/** How the application decodes its own message with the number 2^53 + 1. */
function decoded(): string {
  const { root } = protobuf.parse('syntax = "proto3"; message Account { uint64 id = 1; }');
  const account = root.lookupType('Account');
  const bytes = account.encode({ id: BEYOND_NUMBERS }).finish();
  return String((account.decode(bytes) as unknown as { id: unknown }).id);
}

test('importing the package does not change how the application uses protobufjs', async () => {
  const shared = () => [decoded(), protobuf.util.Long, Object.keys(protobuf.roots)];
  const before = shared();
  await import('../../../src/index.js');
  expect(shared()).toEqual(before);
  expect(decoded()).toBe(BEYOND_NUMBERS);
});

/** Prints what it has read, and then whether grpc-js is loaded, before and after importing it. */
const PROGRAM = `
import { createRequire } from 'node:module';
import { connect } from 'quorate';

const { cache } = createRequire(import.meta.url);
const hasGrpc = () => Object.keys(cache).some((file) => file.includes('grpc-js'));
const kv = await connect(process.argv[1], { timeoutMs: 60_000, connectTimeoutMs: 60_000 });
await kv.put('a', 'read');
for await (const { value } of kv.scan()) console.log(value);
await kv.close();
console.log(hasGrpc());
await import('@grpc/grpc-js');
console.log(hasGrpc());
`;

test('a program that uses the SDK loads no grpc-js', async () => {
  // Imported late, because the test above must be the first to load the SDK.
  const { startTestStore } = await import('../../../src/testing/test-store.js');
  await using store = await startTestStore();
  const args = ['--input-type=module', '--eval', PROGRAM, store.endpoints];
  const env = { ...process.env, FORCE_COLOR: '0' };
  const { stdout } = await promisify(execFile)(process.execPath, args, { env });
  expect(stdout).toBe('read\nfalse\ntrue\n');
});
