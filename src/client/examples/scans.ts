// Usage: node dist/src/client/examples/scans.js [ENDPOINTS]
import { connect, json } from 'quorate';

interface City {
  readonly name: string;
  readonly people: number;
}

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// `cities` prefixes every key and stores values as JSON. It shares the connection of `kv`.
const cities = kv.namespace('example-city/').withCodec(json<City>());

await cities.putMany([
  ['CH/Bern', { name: 'Bern', people: 134_000 }],
  ['CH/Basel', { name: 'Basel', people: 173_000 }],
  ['AT/Graz', { name: 'Graz', people: 292_000 }],
]);

// A scan returns entries in key order, and prefetches the next page while you read.
for await (const { keyText, value } of cities.scan({ prefix: 'CH/' })) {
  console.log(`${keyText} has ${value.people} residents`);
}

// To paginate, pass the last key of the previous page as `after`.
for await (const { keyText } of cities.scan({ prefix: 'CH/', after: 'CH/Basel', limit: 20 })) {
  console.log('next page:', keyText);
}

// Each operation in a batch has its own result. The last one fails because its key is empty.
const results = await cities.batch([
  { type: 'get', key: 'AT/Graz' },
  { type: 'delete', key: 'CH/Bern' },
  { type: 'put', key: '', value: { name: 'Nowhere', people: 0 } },
]);
for (const result of results) console.log('batch:', result.ok ? result.type : result.error.code);
