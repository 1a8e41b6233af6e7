// Usage: node dist/src/client/examples/schemas.js [ENDPOINTS]
import { connect, json, KvError } from 'quorate';
import * as v from 'valibot';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// The schema determines the type of the values, and validates them on every read and write.
const User = v.object({ name: v.string(), age: v.number() });
const users = kv.namespace('example-user/').withCodec(json(User));

await users.put('1', { name: 'Ada', age: 36 });
console.log('age of user 1:', (await users.get('1'))?.age);

await kv.put('example-user/2', '{"name":"Grace"}');
const failure = await users.get('2').catch((error: unknown) => error as KvError);
console.log('reading a user without an age:', failure instanceof KvError && failure.code);
