import { partitionOf } from '../core/cluster/placement.js';
import { hash32 } from '../core/records/hash.js';
import { untilAborted, Loop } from './loop.js';
import type { Parts } from './node-parts.js';

/** Time between two checks. A round that is older than this may have been abandoned. */
const EVERY_MS = 1_000;
/** Maximum number of rounds in one check. They run at the same time. */
const MOST_AT_ONCE = 64;
/** Maximum number of open records in one check. A coordinator that dies under load leaves hundreds. */
const MOST_OPEN = 512;
const TIMEOUT_MS = 2_000;
/**
 * Settling moves the values of open records, and other replicas may be doing so already. So for
 * each MiB of open records all waits are longer by this time, up to the bound.
 */
const [MS_PER_MIB, MOST_EXTRA_MS] = [500, 16_000];

export interface SettleRoundsOptions extends Parts<
  'replica' | 'settle' | 'clock' | 'timers' | 'random' | 'log'
> {
  /** Asks the members for the hashes of the keys on which they are running commits. */
  readonly findCommittingKeys: (deadlineMs: number) => Promise<ReadonlySet<number>>;
}

/**
 * Finishes CASPaxos rounds that were given up, because their coordinator died or its caller went
 * away. Such a round leaves a promise behind. The promise keeps copies of older records out, so
 * replicas would stay different; and it costs memory. Each replica looks for its own promises, at
 * random moments, so that replicas seldom settle the same key at once.
 *
 * The same rounds end transactions that were given up, by their intents and decisions. That aborts an
 * undecided transaction, so keys are skipped while a coordinator reports a running commit on them.
 */
export class SettleRounds extends Loop<SettleRoundsOptions> {
  protected readonly name = 'the settling of abandoned rounds';
  #lastMs = -Infinity;

  protected pauseMs(): number {
    return EVERY_MS * (0.75 + this.options.random.fraction() / 2);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, settle, findCommittingKeys, clock } = this.options;
    if (!replica.connected) return;
    const extraMs = Math.min((MS_PER_MIB * replica.open.bytes) / 2 ** 20, MOST_EXTRA_MS);
    if (clock.monotonicMs() < this.#lastMs + extraMs) return;
    this.#lastMs = clock.monotonicMs();
    const promised = replica.promises.unsettled(MOST_AT_ONCE);
    const open = replica.open.older(EVERY_MS + extraMs, MOST_OPEN);
    if (promised.length === 0 && open.length === 0) return;

    const timeoutMs = TIMEOUT_MS + extraMs;
    const committing = await untilAborted(findCommittingKeys(this.#lastMs + timeoutMs), signal);
    // A commit may have ended while the members were asked, and a new one may have its key by now.
    const stillOpen = open.filter((record) => replica.open.isStillOpen(record));
    const keys = [...promised, ...stillOpen].filter(({ key }) => {
      const keyHash = hash32(key);
      return !committing.has(keyHash) && replica.list.serves(partitionOf(keyHash));
    });
    const deadlineMs = clock.monotonicMs() + timeoutMs;
    const rounds = keys.map(({ key, above }) => settle(key, above, deadlineMs));
    await untilAborted(Promise.all(rounds), signal);
  }
}
