import type { WatchChange } from '../../../src/client/api/types/watches.js';

/** Consumes a watch in the background, and records its events. */
export class WatchRecorder<V> {
  readonly changes: WatchChange<V>[] = [];
  /** Resolves with what the watch threw. */
  readonly ended: Promise<unknown>;

  constructor(watch: AsyncIterable<WatchChange<V>>) {
    this.ended = (async () => {
      for await (const change of watch) this.changes.push(change);
    })().catch((error: unknown) => error);
  }

  /** The events as `reset`, `KEY=VALUE` or `KEY=gone`, without the resolved timestamps. */
  get lines(): string[] {
    return this.changes.flatMap((change) => {
      if (change.type === 'resolved') return [];
      if (change.type === 'reset') return 'reset';
      return `${change.keyText}=${change.type === 'put' ? String(change.value) : 'gone'}`;
    });
  }

  get resolvedMs(): number {
    return this.changes.findLast((change) => change.type === 'resolved')?.atMs ?? 0;
  }
}
