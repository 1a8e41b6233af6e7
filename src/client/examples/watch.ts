// Usage: node dist/src/client/examples/watch.js [ENDPOINTS]
import { connect } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');
await kv.put('flag/dark', 'on');

const seen = new Map<string, string>();
for await (const change of kv.watch({ prefix: 'flag/' })) {
  if (change.type === 'reset') seen.clear();
  else if (change.type === 'put') seen.set(change.keyText, change.value);
  else if (change.type === 'delete') seen.delete(change.keyText);
  else break; // 'resolved': the map is complete. Keep iterating to receive live changes.
}
console.log('watched:', seen.get('flag/dark'));

// `cached` maintains such a map in the background. Reading it sends no request.
await using flags = await kv.cached({ prefix: 'flag/' });
const isFresh = Date.now() - flags.resolved < 60_000;
console.log(`cached: ${flags.get('flag/dark')}, fresh: ${isFresh}`);
