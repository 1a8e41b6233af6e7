// Implements `kv.streams`.

import type { SchemaOptions } from '../../api/types/patterns.js';
import type { StreamInfo, StreamSet } from '../../api/types/streams.js';
import { checkOptions, listOptions, checkNothingAfter } from '../../api/unknown-options.js';
import type { View } from '../../keys/view.js';
import { parseSchemaOption } from '../pattern-context.js';
import type { CommitLog } from './commit-log.js';
import { startConsumer } from './consumers/consumer.js';
import { EventCodec } from './event-codec.js';
import { StreamScope } from './stream-scope.js';

const LIST_OPTIONS = listOptions<Parameters<StreamSet<unknown>['list']>[0]>()(['signal']);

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
        if (info.length > 0) yield info;
    },
    consume(name, options, extra?: unknown) {
      checkNothingAfter('streams.consume', extra);
      return startConsumer(scope, codec, name, options);
    },
  };
}

async function describe(log: CommitLog, signal: AbortSignal | undefined): Promise<StreamInfo> {
  const { oldest } = await log.readTrimPoint({ signal });
  const last = await log.findLastValid({ signal });
  // `isOrphaned` means that all earlier commits were deleted without moving the trim point.
  return { name: log.name, oldest: last?.isOrphaned ? last.start : oldest, length: last?.end ?? 0 };
}
