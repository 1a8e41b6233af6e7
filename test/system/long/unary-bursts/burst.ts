// A load of unary calls from grpc-js. ../unary-bursts.test.ts describes the arguments and the
// output.

import { readFileSync } from 'node:fs';
import { setImmediate } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client, credentials } from '@grpc/grpc-js';

const [endpoint = '', ...numbers] = process.argv.slice(2);
const [connections = 0, polls = 0, puts = 0] = numbers.map(Number);
const poll = Buffer.from(process.argv[6] ?? '', 'hex');
const identity = process.env['QUORATE_IDENTITY'];
const pem = identity ? readFileSync(identity) : undefined;
const security = pem ? credentials.createSsl(pem, pem, pem) : credentials.createInsecure();
const options = {
  'grpc.use_local_subchannel_pool': 1,
  'grpc.ssl_target_name_override': 'localhost',
};
const results: Record<string, number> = {};
const asIs = (bytes: Buffer) => bytes;

function call(client: Client, method: string, request: Buffer): Promise<void> {
  const deadline = Date.now() + 120_000;
  return new Promise((resolve) => {
    client.makeUnaryRequest(
      `/quorate.v1.Kv/${method}`,
      asIs,
      asIs,
      request,
      { deadline },
      (error) => {
        const result = `${method} ${error?.message ?? 'OK'}`;
        results[result] = (results[result] ?? 0) + 1;
        resolve();
      },
    );
  });
}

const clients = Array.from({ length: connections }, () => new Client(endpoint, security, options));
for (const client of clients)
  await promisify(client.waitForReady.bind(client))(Date.now() + 120_000);
const calls: Promise<void>[] = [];
for (const [c, client] of clients.entries()) {
  for (let i = 0; i < polls; i++) void call(client, 'Changes', poll);
  for (let i = 0; i < puts; i++) {
    const key = Buffer.from(`k/${c}/${i}`);
    // An encoded PutRequest with only a key: 10 is the protobuf tag of field 1.
    calls.push(call(client, 'Put', Buffer.of(10, key.length, ...key)));
  }
  // A node closes the connections of a process that does not respond to its pings.
  await setImmediate();
}
await Promise.all(calls);
process.stdout.write(`${JSON.stringify(results)}\n`, () => process.exit(0));
