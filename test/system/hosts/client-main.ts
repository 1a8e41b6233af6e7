// Usage: node client-main.js OPTIONS_AS_JSON
//
// Writes and reads without end. Answers each line of its input with a line about its state.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../../src/index.js';
import type { ClientOptions, ClientState } from './client.js';

const {
  valueBytes = 100,
  pauseMs = 50,
  ...options
} = JSON.parse(process.argv[2] ?? '') as ClientOptions;
const kv = await connect(options);
const value = 'x'.repeat(valueBytes);
const failures: string[] = [];
let requests = 0;

createInterface({ input: process.stdin }).on('line', () => {
  const linked = kv.cluster().members.flatMap(({ id, connected }) => (connected ? [id] : []));
  console.log(JSON.stringify({ requests, failures, linked } satisfies ClientState));
});
for (; ; requests++) {
  const key = `k${(requests >> 1) % 20}`;
  const request = requests % 2 === 0 ? kv.put(key, value) : kv.get(key);
  await request.catch((error: unknown) => failures.push(String(error)));
  await sleep(pauseMs);
}
