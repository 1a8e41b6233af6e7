// Usage: node dist/src/client/examples/errors.js [ENDPOINTS]
import { connect, KvError } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// A KvError says what happened, whether the request may have taken effect, and what to do.
try {
  await kv.put('k', 'v', { consistency: 'LOCAL_QUORUM', zone: 'moon' });
} catch (error) {
  if (!(error instanceof KvError)) throw error;
  console.log(`${error.code}: outcome ${error.outcome}, retryable ${error.retryable}`);
}

// The SDK retries until the request times out or its signal is aborted.
const controller = new AbortController();
const put = kv.put('order/1', 'placed', { signal: controller.signal });
controller.abort('the user left');
try {
  await put;
} catch (error) {
  // The outcome `unknown` means that the value may have been written.
  if (!(error instanceof KvError) || error.outcome !== 'unknown') throw error;
  console.log(`${error.code}: outcome ${error.outcome}, because`, error.cause);
  // Reusing the version makes the retry idempotent: it cannot overwrite a later write.
  await kv.put('order/1', 'placed', { version: error.version });
}
console.log('after the retry:', await kv.get('order/1'));
