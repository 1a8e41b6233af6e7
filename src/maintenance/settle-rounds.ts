import { partitionOf } from '../core/cluster/placement.js';
import { hash32 } from '../core/records/hash.js';
import { untilAborted, Loop } from './loop.js';
import type { Parts } from './node-parts.js';

/** Time between two checks. A round that is older than this has ended or was abandoned. */
const EVERY_MS = 1_000;
/** Maximum number of rounds in one check. They run at the same time. */
const MOST_AT_ONCE = 64;
/** Maximum number of open records in one check. A coordinator that dies under load leaves hundreds. */
const MOST_OPEN = 512;
const TIMEOUT_MS = 2_000;
/**
 * A commit over large values is slow though it is alive, and settling would move the values once
 * more. So for each MiB of open records all waits are longer by this time, up to the bound.
 */
const [MS_PER_MIB, MOST_EXTRA_MS] = [500, 16_000];

type SettleRoundsOptions = Parts<'replica' | 'settle' | 'clock' | 'timers' | 'random' | 'log'>;

/**
 * Finishes CASPaxos rounds that were given up, because their coordinator died or its caller went
 * away. Such a round leaves a promise behind. The promise keeps copies of older records out, so
 * replicas would stay different; and it costs memory. Each replica looks for its own promises, at
 * random moments, so that replicas seldom settle the same key at once.
 *
 * The same rounds end transactions that were given up, by their intents and decisions.
 */
export class SettleRounds extends Loop<SettleRoundsOptions> {
  protected readonly name = 'the settling of abandoned rounds';
  #lastMs = -Infinity;

  protected pauseMs(): number {
    return EVERY_MS * (0.75 + this.options.random.fraction() / 2);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, settle, clock } = this.options;
    if (!replica.connected) return;
    const extraMs = Math.min((MS_PER_MIB * replica.open.bytes) / 2 ** 20, MOST_EXTRA_MS);
    if (clock.monotonicMs() < this.#lastMs + extraMs) return;
    this.#lastMs = clock.monotonicMs();
    const deadlineMs = this.#lastMs + TIMEOUT_MS + extraMs;
    const keys = [
      ...replica.promises.unsettled(MOST_AT_ONCE),
      ...replica.open.older(EVERY_MS + extraMs, MOST_OPEN),
    ].filter(({ key }) => replica.list.serves(partitionOf(hash32(key))));
    const rounds = keys.map(({ key, above }) => settle(key, above, deadlineMs));
    await untilAborted(Promise.all(rounds), signal);
  }
}
