// The process of a ProducerProcess. It has one queue open at a time, and answers each request.

import type { JobQueue } from './client.js';
import { connectTo, type Target } from './connect.js';
import { produce, type Request } from './producer.js';

const client = await connectTo(JSON.parse(process.argv[2] ?? '') as Target);
let queue: JobQueue & AsyncDisposable;

async function answer(request: Request): Promise<number> {
  if ('add' in request) return produce(queue, request.add);
  if ('open' in request) queue = await client.open(request.open);
  else await queue[Symbol.asyncDispose]();
  return 0;
}

process.on('message', (request: Request) => void answer(request).then((it) => process.send?.(it)));
process.on('disconnect', () => process.exit());
process.send?.('ready');
