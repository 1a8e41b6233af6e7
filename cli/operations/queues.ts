// Finds and opens job queues for `kvctl queue` and the web console. Nothing registers a queue, and
// its namespace can be any prefix, so only its keys reveal it.

import { isUtf8 } from 'node:buffer';
import { asBuffer, NO_BYTES } from '../../src/core/bytes.js';
import { compareKeys, prefixEnd } from '../../src/core/scans/key-range.js';
import type { JobInfo, Kv, Queue } from '../../src/index.js';
import { inNamespace } from '../options/connection.js';
import { formatIsoTime } from '../output/entry-view.js';

export interface QueueName {
  /** Empty for a queue outside any namespace. */
  readonly namespace: string;
  readonly queue: string;
}

/** A point in a search: either a queue was found, or more keys were read. */
export interface SearchStep {
  readonly found?: QueueName;
  /** The number of keys read so far. */
  readonly keys: number;
  /** The `from` of a search that continues after this step. */
  readonly next: Uint8Array;
}

/** Matches the end of the prefix that all keys of a queue share. */
const QUEUE_KEY = /queue\/[^#]+\/#(?=(?:job|dead|id|unreadable)\/)/;
/** After this many keys of one queue, a new scan behind them is cheaper than reading on. */
const MAX_KEYS_PER_QUEUE = 256;
const KEYS_PER_STEP = 1_000;

export function openQueue(kv: Kv<Uint8Array>, { namespace, queue }: QueueName): Queue<unknown> {
  return inNamespace(kv, namespace).queue(queue);
}

export type JobTimes = Record<'runAt' | 'startedAt' | 'failedAt', string | undefined>;

/** Returns a job or dead letter for JSON output, with its times as text. */
export function jobView<Job extends Pick<JobInfo<unknown>, `${keyof JobTimes}Ms`>>(
  job: Job,
): Omit<Job, `${keyof JobTimes}Ms`> & JobTimes {
  const { runAtMs, startedAtMs, failedAtMs, ...rest } = job;
  const [runAt, startedAt, failedAt] = [runAtMs, startedAtMs, failedAtMs].map((atMs) =>
    atMs === undefined ? undefined : formatIsoTime(atMs),
  );
  return { ...rest, runAt, startedAt, failedAt };
}

/**
 * Returns the queue's internal operations. The SDK loads on demand, so that kvctl starts quickly.
 */
export async function loadQueueAdmin(queue: Queue<unknown>) {
  return (await import('../../src/client/patterns/queues/queue.js')).getQueueAdmin(queue);
}

/**
 * Finds the queues whose keys begin with `prefix`, in key order. It reads no values, and about one
 * page of each queue's keys, but every other key.
 */
export async function* searchQueues(
  kv: Kv<Uint8Array>,
  prefix: Uint8Array = NO_BYTES,
  from = prefix,
): AsyncGenerator<SearchStep> {
  const lt = prefixEnd(prefix);
  let gte = compareKeys(from, prefix) > 0 ? from : prefix;
  let keys = 0;
  const hasKeysLeft = () => lt === undefined || compareKeys(gte, lt) < 0;
  while (hasKeysLeft()) {
    let skipped = 0;
    for await (const { key } of kv.scan({ gte, lt, keysOnly: true, consistency: 'QUORUM' })) {
      keys++;
      if (compareKeys(key, gte) < 0) {
        if (++skipped === MAX_KEYS_PER_QUEUE) break;
        continue;
      }
      const queuePrefix = findQueuePrefix(asBuffer(key));
      if (queuePrefix !== undefined) {
        [gte, skipped] = [prefixEnd(queuePrefix) as Uint8Array, 0];
        yield { found: parseQueuePrefix(queuePrefix.toString()), keys, next: gte };
      } else if (keys % KEYS_PER_STEP === 0) yield { keys, next: key };
    }
    if (skipped < MAX_KEYS_PER_QUEUE) return;
  }
}

/** Returns `NAMESPACEqueue/NAME/#` if the key belongs to a queue. */
function findQueuePrefix(key: Buffer): Buffer | undefined {
  const match = key.includes('#') ? QUEUE_KEY.exec(key.toString('latin1')) : null;
  const prefix = match && key.subarray(0, match.index + match[0].length);
  return prefix && isUtf8(prefix) ? prefix : undefined;
}

/**
 * `queue/` can occur more than once, as in `myqueue/queue/mail/#`. Each split opens the same queue,
 * and the likeliest is at the first one that begins a word.
 */
function parseQueuePrefix(prefix: string): QueueName {
  const wordAt = prefix.search(/(?<![\p{L}\d_-])queue\/[^#]+\/#$/u);
  const at = wordAt >= 0 ? wordAt : prefix.search(/queue\/[^#]+\/#$/);
  return { namespace: prefix.slice(0, at), queue: prefix.slice(at + 'queue/'.length, -2) };
}
