import { invalidArgument } from '../../../core/errors.js';
import { decodeText, encodeText } from '../../api/codecs/codec.js';
import type { Change } from '../../api/types/watches.js';
import type { View } from '../../keys/view.js';
import { listPatternNames } from '../pattern-context.js';
import { CommitLog } from './commit-log.js';

/** Either one stream, or all those whose names start with `prefix`. */
export type StreamSelector =
  | { readonly stream: string; readonly prefix?: undefined }
  | { readonly prefix: string; readonly stream?: undefined };

/** How many streams `map` reads at once. */
const PARALLEL_STREAMS = 32;
/** Matches the key of a commit, and captures the name of its stream. */
const COMMIT_KEY = /^([^#]+)\/#at\//;

/** A set of streams. Its keys are those that start with `stream/` and `keyPrefix`. */
export class StreamScope<V> {
  readonly keyPrefix: string;

  constructor(
    readonly view: View<V>,
    readonly selector: StreamSelector,
  ) {
    const { prefix, stream } = selector;
    if (stream === undefined) {
      encodeText('prefix', prefix);
      if (prefix.includes('#')) throw invalidArgument('prefix', 'must not contain "#"');
    }
    this.keyPrefix = prefix ?? `${stream}/#`;
  }

  open(name: string): CommitLog {
    return new CommitLog(this.view, name);
  }

  /** Lists the names of the streams that have keys, starting after the name `after`. */
  async *listNames(signal: AbortSignal | undefined, after?: string): AsyncGenerator<string> {
    const options = { prefix: this.keyPrefix, after, signal };
    for await (const name of listPatternNames(this.view.toKv(), 'stream', options))
      if (this.#includes(name)) yield name;
  }

  /** Yields the result of `read` for each stream, in the order of their keys. */
  async *map<R>(read: (log: CommitLog) => Promise<R>, signal?: AbortSignal): AsyncGenerator<R> {
    const logs: CommitLog[] = [];
    for await (const name of this.listNames(signal))
      if (logs.push(this.open(name)) === PARALLEL_STREAMS)
        yield* await Promise.all(logs.splice(0).map(read));
    yield* await Promise.all(logs.map(read));
  }

  /** Watches the keys of the streams from now on. */
  watch(signal: AbortSignal): AsyncIterable<Change<unknown>> {
    const options = { prefix: this.keyPrefix, from: 'now', keysOnly: true, signal };
    return this.view.namespace('stream/').toKv().watch(options);
  }

  /** Returns the name of the stream if `key`, as `watch` reports it, is that of a commit. */
  findStreamOfCommit(key: Uint8Array): string | undefined {
    const name = COMMIT_KEY.exec(decodeText(key) ?? '')?.[1];
    return name !== undefined && this.#includes(name) ? name : undefined;
  }

  /**
   * A key prefix matches too much: the keys of the stream `issue` start with `issue/`, but the
   * prefix `issue/` does not select that stream.
   */
  #includes(name: string): boolean {
    return name.startsWith(this.selector.prefix ?? '');
  }
}
