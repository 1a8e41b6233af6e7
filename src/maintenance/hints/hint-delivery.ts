// The delivery side of hinted handoff. A hint notes that another node, the target, missed a write
// to a key. It holds only the key, so delivery reads the key's current record from the local
// replica and sends that.

import { partitionOf } from '../../core/cluster/placement.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import type { ErrorCode } from '../../core/errors.js';
import type { Peer, ReplicaFailure } from '../../io/messages/peer.js';
import type { Hints } from '../../replica/hints/hints.js';
import { decodeHintedKey, type HintedKey } from '../../replica/hints/hinted-keys.js';
import { CopyFlow, type RecordCopy, type CopyResult, type KeyToCopy } from '../copy-flow.js';
import { Loop } from '../loop.js';
import type { PickDeps } from '../maintenance-deps.js';
import { Pacer } from '../pace.js';

/** How often undelivered hints are retried. */
const POLL_MS = 500;
/** The maximum number of records in flight to a nearby target. */
const MAX_WINDOW = 512;
/** Replaces `MAX_WINDOW` while this node is serving requests. */
const BUSY_WINDOW = 256;
/**
 * While serving requests, delivery pauses only a quarter as long as it works, because a returning
 * node should catch up quickly.
 */
const PAUSE_RATIO = 0.25;

/** Errors that may be temporary, so the hint is kept. After any other rejection, it is dropped. */
const TRANSIENT_ERRORS: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'UNAVAILABLE',
  'OVERLOADED',
  'TIMED_OUT',
  'STORE_FAILED',
  'PLACEMENT_CHANGED',
]);

/** The replica that keeps the hints: this node's own. */
export interface HintHolder extends Peer {
  readonly hints: Hints;
  readonly keyGroups: boolean;
  /** Why the replica's disk accepts no writes; undefined if it does. */
  readonly problem: string | undefined;
}

export interface HintDeliveryOptions extends PickDeps<
  'clock' | 'timers' | 'log' | 'peerOf' | 'busy'
> {
  readonly holder: HintHolder;
  readonly placementVersion: () => number;
  /** Whether this node and `nodeId` are both replicas of the partition. Default: always true. */
  readonly shares?: (nodeId: string, partition: number) => boolean;
}

/**
 * Delivers hints as soon as their target is reachable. This node keeps them, and is their holder.
 *
 * 1. Each poll (`work`) or reconnection (`onConnected`) starts the target's `TargetDelivery`.
 * 2. Its `CopyFlow` calls `#takeNextKey` for each hinted key, reads the record, and sends it.
 * 3. `#onCopyEnded` confirms the hint, drops it, or requeues it for the next poll.
 *
 * `CopyFlow` adapts the number of records in flight (the window) to the target's response times, so
 * that a target that is slow or has just restarted is not overloaded. While this node is serving
 * requests, delivery pauses periodically.
 */
export class HintDelivery extends Loop<HintDeliveryOptions> {
  protected readonly name = 'the delivery of hints';
  readonly #deliveries = new Map<string, TargetDelivery>();

  protected pauseMs(): number {
    return POLL_MS;
  }

  protected async work(): Promise<void> {
    for (const nodeId of this.options.holder.hints.targets())
      this.#deliver(nodeId, /* isNewConnection */ false);
  }

  /** Starts delivering to a node that has just reconnected. */
  onConnected(nodeId: string): void {
    this.#deliver(nodeId, /* isNewConnection */ true);
  }

  /** Stops all deliveries. Responses to records in flight may still arrive. */
  override stop(): Promise<void> {
    for (const delivery of this.#deliveries.values()) delivery.stop();
    return super.stop();
  }

  #deliver(nodeId: string, isNewConnection: boolean): void {
    const peer = this.options.peerOf(nodeId);
    // A node without a peer is no longer a member, so its hints are dropped.
    if (peer === undefined) return this.options.holder.hints.dropAllForNode(nodeId);
    if (this.#deliveries.get(nodeId)?.peer !== peer)
      this.#deliveries.set(nodeId, new TargetDelivery(peer, this.options));
    this.#deliveries.get(nodeId)?.start(isNewConnection);
  }
}

/** Delivers the hints for one target. */
class TargetDelivery {
  readonly #pace: Pacer;
  readonly #flow: CopyFlow<HintedKey>;
  /** Whether delivery is suspended after a failure, until the next poll or reconnection. */
  #awaitsRetry = false;
  /**
   * The number of keys that were delivered since the target reconnected, or undefined once it has
   * caught up.
   */
  #deliveredKeys: number | undefined;

  constructor(
    readonly peer: Peer,
    readonly options: HintDeliveryOptions,
  ) {
    const { clock, timers, busy, placementVersion } = options;
    this.#pace = new Pacer(clock, timers, busy, PAUSE_RATIO);
    this.#flow = new CopyFlow({
      clock,
      pace: this.#pace,
      self: options.holder,
      placementVersion,
      maxWindow: MAX_WINDOW,
      busyWindow: BUSY_WINDOW,
      next: () => this.#takeNextKey(),
      onEnd: (copy, result) => this.#onCopyEnded(copy, result),
    });
  }

  /** Starts or resumes delivery. A new connection also resets the window and the count of keys. */
  start(isNewConnection: boolean): void {
    this.#awaitsRetry = false;
    if (isNewConnection) {
      this.#flow.reset();
      this.#deliveredKeys = 0;
    }
    // Keep the idle time before this delivery from counting as work, which would cause a pause.
    if (this.#flow.isIdle) this.#pace.begin();
    this.#flow.pump();
  }

  stop(): void {
    this.#flow.stop();
  }

  #takeNextKey(): KeyToCopy<HintedKey> | undefined {
    const { peer, options } = this;
    const { holder } = options;
    if (this.#awaitsRetry || !peer.connected || holder.problem !== undefined) return undefined;
    // `#onCopyEnded` must later confirm, drop or requeue each hint that is taken.
    const hintedKey = holder.hints.take(peer.nodeId);
    if (hintedKey === undefined) return undefined;
    const key = decodeHintedKey(hintedKey);
    return {
      context: hintedKey,
      key,
      keyHash: hashKey(key, holder.keyGroups),
      from: holder,
      to: peer,
    };
  }

  #onCopyEnded(copy: RecordCopy<HintedKey>, result: CopyResult): void {
    const hintedKey = copy.context;
    const { hints } = this.options.holder;
    const { nodeId } = this.peer;
    if (result === 'stored') {
      // The target now has this record or a newer one.
      hints.confirm(nodeId, hintedKey);
      if (this.#deliveredKeys !== undefined) this.#deliveredKeys += 1;
    } else if (result === 'absent' || this.#isPermanentFailure(copy, result)) {
      // The record was deleted or is damaged, or the target would refuse it again.
      hints.drop(nodeId, hintedKey);
    } else {
      hints.requeue(nodeId, hintedKey);
      this.#awaitsRetry = true;
    }
    if (hints.pendingCount(nodeId) === 0) this.#logCaughtUp();
  }

  /** Logs once, when a reconnected target has received everything that it missed. */
  #logCaughtUp(): void {
    const keys = this.#deliveredKeys ?? 0;
    this.#deliveredKeys = undefined;
    if (keys === 0) return;
    const { nodeId } = this.peer;
    this.options.log.info(
      { event: 'hints.delivered', peer: nodeId, keys },
      `${nodeId} has received the ${keys === 1 ? 'key' : `${keys} keys`} that it missed`,
    );
  }

  #isPermanentFailure(copy: RecordCopy<HintedKey>, { kind, code }: ReplicaFailure): boolean {
    const { holder } = this.options;
    // If the holder or the target has left the partition, the hint is not needed. The membership
    // change synchronizes the replicas before it ends.
    if (this.options.shares?.(this.peer.nodeId, partitionOf(copy.keyHash)) === false) return true;
    const hasFailedAtTarget = copy.lastResponder !== holder;
    if (hasFailedAtTarget) return kind === 'refused' && !TRANSIENT_ERRORS.has(code);
    // The local read failed. If the disk still accepts writes, only this record's disk block is
    // damaged.
    const isRecordDamaged = code === 'STORE_FAILED' && holder.problem === undefined;
    return isRecordDamaged || !TRANSIENT_ERRORS.has(code);
  }
}
