// Usage: node dist/test/client/examples/failures.js ENDPOINTS
import { connect, KvError } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// Every failure is a KvError. It says what happened, whether the request may have taken effect, and what to do.
try {
  await kv.put('k', 'v', { consistency: 'LOCAL_QUORUM', zone: 'moon' });
} catch (error) {
  if (!(error instanceof KvError)) throw error;
  console.log(error.code, error.outcome, error.advice !== '');
}

// The SDK retries until the timeout, or until a signal ends the request.
const controller = new AbortController();
const put = kv.put('order/1', 'placed', { signal: controller.signal });
controller.abort('the user left');
try {
  await put;
} catch (error) {
  // The outcome `unknown` says that the value may have been written.
  if (!(error instanceof KvError) || error.outcome !== 'unknown') throw error;
  console.log(error.code, error.cause);
  // Under the same version, the write is applied once, and never replaces a later one.
  await kv.put('order/1', 'placed', { version: error.version });
}
console.log(await kv.get('order/1'));
