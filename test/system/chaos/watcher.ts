import { connect, formatVersion, type Kv } from '../../../src/index.js';
import { checkWatch, eventOf, type WatchEvent, type WatchLog } from '../../sim/check/watches.js';
import { tokenOf } from '../../sim/clients/recorded-client.js';
import type { Evidence, Violation } from '../../sim/check/evidence.js';
import type { History } from '../../sim/clients/history.js';
import { eventually } from '../../support/eventually.js';
import { BULK_PREFIX } from './bulk.js';
import { BANK_PREFIX } from './bank.js';

const ABOVE_ALL = '~';

/** Watches real nodes throughout a run, and writes down what it gets. */
export class ChaosWatcher implements WatchLog {
  readonly events: WatchEvent[] = [];
  scanned: WatchLog['scanned'];
  #kv: Kv<string> | undefined;
  #following: Promise<unknown> = Promise.resolve();
  #resolvedMs = 0;

  constructor(
    readonly prefix: string,
    /** After this many changes, it closes its watch and resumes from the last token. */
    private readonly leavesAfter: number,
    /** The time in the history from which resolved timestamps come from correct clocks. */
    private readonly trustedFromMs: () => number,
  ) {}

  /** `startWallMs`: as for {@link eventOf}. */
  async start(endpoints: readonly string[], startWallMs: number): Promise<void> {
    this.#kv = await connect({ endpoints });
    this.#following = this.#follow(this.#kv, startWallMs);
    // `finish` reports a failure. Closing the connection causes one too.
    this.#following.catch(() => {});
  }

  /** Call it after writes and clock faults end. Scans, and waits for the watch to catch up. */
  async finish(withinMs: number): Promise<void> {
    const scanned = [];
    for await (const { keyText, value, version } of this.#kv?.scan({
      prefix: this.prefix,
      timeoutMs: 30_000,
    }) ?? []) {
      scanned.push({ key: keyText, value: tokenOf(value), version: formatVersion(version) });
    }
    const sinceMs = Date.now();
    await Promise.race([
      this.#following,
      eventually('a watcher has caught up', () => this.#resolvedMs > sinceMs, withinMs),
    ]);
    this.scanned = scanned;
  }

  judge(history: History, { stored, dropped }: Evidence): Violation[] {
    // Nobody sees the disks, and a delete may have taken effect at a later version than its stamp.
    const deletes = history
      .filter(
        ({ key, op, status }) => key.startsWith('key/') && op === 'delete' && status !== 'fail',
      )
      .map(({ key, version = ABOVE_ALL }) => ({
        node: '',
        key,
        version,
        digest: '',
        tombstone: true,
        value: undefined,
      }));
    // The history has no transfers and no bulk writes, so it cannot tell which values they have
    // written.
    return checkWatch(this, history, { stored: [...stored, ...deletes], dropped }).filter(
      ({ law, key }) =>
        !(
          law === 'watch-genuine' &&
          [BANK_PREFIX, BULK_PREFIX].some((prefix) => key.startsWith(prefix))
        ),
    );
  }

  async close(): Promise<void> {
    await this.#kv?.close();
  }

  async #follow(kv: Kv<string>, startWallMs: number): Promise<void> {
    for (let from = 'everything', count = 0; ; count = 0) {
      for await (const change of kv.watch({ prefix: this.prefix, from })) {
        const event = eventOf(change, startWallMs);
        if (
          event.type !== 'resolved' ||
          Math.min(event.atMs, Date.now() - startWallMs) > this.trustedFromMs()
        )
          this.events.push(event);
        if (change.type === 'resolved') this.#resolvedMs = change.atMs;
        // Leaving within the first page each time would never get beyond it.
        if (++count < this.leavesAfter || change.token === from) continue;
        from = change.token;
        break;
      }
    }
  }
}
