// Implements `kv.streams`.

import { checkFunction, checkInteger } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import { checkOutsideCallback } from '../../api/running-callback.js';
import type { SchemaOptions } from '../../api/types/patterns.js';
import type { PurgeOptions, StreamInfo, StreamSet } from '../../api/types/streams.js';
import { checkOptions, listOptions, checkNothingAfter } from '../../api/unknown-options.js';
import type { View } from '../../keys/view.js';
import { parseSchemaOption } from '../pattern-context.js';
import type { CommitLog } from './commit-log.js';
import { startConsumer } from './consumers/consumer.js';
import { EventCodec } from './event-codec.js';
import { MIN_PURGE_AGE_MS, purgeStream } from './purge.js';
import { StreamScope } from './stream-scope.js';

const LIST_OPTIONS = listOptions<Parameters<StreamSet<unknown>['list']>[0]>()(['signal']);
const PURGE_OPTIONS = listOptions<PurgeOptions>()(['olderThanMs', 'onProgress', 'signal']);

export function createStreamSet<E, V>(
  view: View<V>,
  prefix: string,
  setOptions: SchemaOptions<E> | undefined,
): StreamSet<E, V> {
  const schema = parseSchemaOption('streams', setOptions);
  const codec = new EventCodec(schema);
  const scope = new StreamScope(view, { prefix });
  return {
    async *list(options = {}, extra?: unknown) {
      checkNothingAfter('streams.list', extra);
      checkOptions('streams.list', LIST_OPTIONS, options);
      const { signal } = options;
      for await (const info of scope.map((log) => describe(log, signal), signal))
        if (info) yield info;
    },
    async purge(options, extra?: unknown) {
      checkNothingAfter('streams.purge', extra);
      checkOutsideCallback('streams.purge');
      checkOptions('streams.purge', PURGE_OPTIONS, options);
      const { olderThanMs, onProgress, signal } = { ...options };
      checkInteger('olderThanMs', olderThanMs, MIN_PURGE_AGE_MS, Number.MAX_SAFE_INTEGER);
      if (onProgress !== undefined) checkFunction('onProgress', onProgress);
      const counts = { purged: 0, kept: 0, live: 0 };
      const results = scope.map((log) => purgeStream(log, olderThanMs, signal), signal);
      try {
        for await (const result of results) {
          counts[result]++;
          onProgress?.({ ...counts });
        }
      } catch (error) {
        throw toPartialFailure(error, 'Some streams may have been purged. Purge again.');
      }
      return counts;
    },
    consume(name, options, extra?: unknown) {
      checkNothingAfter('streams.consume', extra);
      return startConsumer(scope, codec, name, options);
    },
  };
}

/** Returns undefined for a stream that is deleted, or has never had an event. */
async function describe(
  log: CommitLog,
  signal: AbortSignal | undefined,
): Promise<StreamInfo | undefined> {
  const { oldest } = await log.readTrimPoint({ signal });
  const last = await log.findLast({ signal });
  return last && !last.isMark ? { name: log.name, oldest, length: last.end } : undefined;
}
