// Both sides of the `store-hints` RPC, which is part of hinted handoff. A hint notes that one
// replica, the target, missed a write to a key. It holds only the key, so it must be stored by a
// replica that has the record, the holder.

import { checkKey, type Limits } from '../../core/limits.js';
import { DONE } from '../../io/messages/peer-rpcs.js';
import { isReplicaFailure } from '../../io/messages/peer.js';
import { refused, toReplicaFailure } from '../../replica/failure.js';
import type { Hints } from '../../replica/hints/hints.js';
import type { RpcHandlers } from '../../replica/rpc-dispatcher.js';
import type { PickDeps } from '../maintenance-deps.js';

/** Keys wait this long, so that several for the same holder and target can be sent together. */
const BATCH_DELAY_MS = 10;
/**
 * The maximum bytes of keys in one request. It is large because only one request is in flight per
 * holder and target, so that request must carry all the keys that were queued during a round trip.
 */
const MAX_REQUEST_BYTES = 1024 * 1024;
const TIMEOUT_MS = 5_000;
/** Bound on all keys that are waiting or being sent. */
const MAX_PENDING_KEYS = 10_000;

/** Keys for which one replica should keep hints for one target. */
interface HintBatch {
  readonly holder: string;
  readonly target: string;
  keys: Uint8Array[];
  /** Whether a send is scheduled or in flight. */
  isSending: boolean;
}

/**
 * Asks other replicas to keep hints, for writes that this node coordinated but does not store
 * itself. Keys are sent in batches. If a batch fails, it is not tried again: anti-entropy will
 * find the difference.
 */
export class HintHolders {
  readonly #batches = new Map<string, HintBatch>();
  /** The number of keys that are queued or being sent. */
  #pendingKeys = 0;
  /** The number of hints that were lost, or may have been. */
  dropped = 0;
  #isStopped = false;

  constructor(private readonly options: PickDeps<'clock' | 'timers' | 'peerOf'>) {}

  /**
   * Queues a hint for `holder`, which has the key's record, to deliver to `target`, which missed
   * it.
   */
  keepHint(holder: string, target: string, key: Uint8Array): void {
    if (this.#isStopped || this.#pendingKeys >= MAX_PENDING_KEYS) {
      this.dropped++;
      return;
    }
    const name = `${holder} ${target}`;
    let batch = this.#batches.get(name);
    if (batch === undefined) {
      batch = { holder, target, keys: [], isSending: false };
      this.#batches.set(name, batch);
    }
    // Copied, because the key is a view of the frame that it arrived in.
    batch.keys.push(Uint8Array.from(key));
    this.#pendingKeys++;
    this.#scheduleFlush(batch);
  }

  stop(): void {
    this.#isStopped = true;
  }

  #scheduleFlush(batch: HintBatch): void {
    if (batch.isSending) return;
    batch.isSending = true;
    this.options.timers.after(BATCH_DELAY_MS, () => void this.#flush(batch));
  }

  async #flush(batch: HintBatch): Promise<void> {
    while (batch.keys.length > 0 && !this.#isStopped) {
      // Take as many keys from the front as fit in one request.
      let bytes = 0;
      let keyCount = 0;
      for (const key of batch.keys) {
        bytes += key.length;
        if (bytes > MAX_REQUEST_BYTES) break;
        keyCount++;
      }
      const keys = batch.keys.splice(0, keyCount);
      const wasStored = await this.#send(batch, keys);
      this.#pendingKeys -= keys.length;
      if (!wasStored) this.dropped += keys.length;
    }
    batch.isSending = false;
  }

  async #send({ holder, target }: HintBatch, keys: readonly Uint8Array[]): Promise<boolean> {
    const peer = this.options.peerOf(holder);
    if (peer === undefined) return false;
    const deadlineMs = this.options.clock.monotonicMs() + TIMEOUT_MS;
    return !isReplicaFailure(await peer.callRpc('store-hints', { target, keys }, deadlineMs));
  }
}

/** Creates the handler for `store-hints`, with which other nodes ask this replica to keep hints. */
export function createStoreHintsHandler(
  hints: Hints,
  limits: Limits,
  /** Whether the node is another member of the cluster. */
  isTarget: (nodeId: string) => boolean,
): RpcHandlers['store-hints'] {
  return async ({ target, keys }) => {
    if (!isTarget(target))
      return refused('INVALID_ARGUMENT', `target: ${target} is not another member of the cluster`);
    for (const key of keys) {
      const problem = checkKey(key, limits);
      if (problem !== undefined) return refused('INVALID_ARGUMENT', problem.message);
    }
    return hints.markDurably(target, keys).then(() => DONE, toReplicaFailure);
  };
}
