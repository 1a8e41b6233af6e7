// The anti-entropy scheduler. It decides which peer this node compares its data with next, and
// keeps statistics for status and metrics. The comparison and repair itself, called an exchange, is
// in exchange.ts.

import { countPartitions } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { sleep } from '../../io/ports/timers.js';
import type { PickDeps } from '../maintenance-deps.js';
import type { ComparisonEnd } from './comparison-session.js';
import type { ExchangeProgress, ExchangeResult } from './exchange.js';
import type { ExchangeQueue } from './exchange-queue.js';
import { Loop, addJitter } from '../loop.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';
import type { ChangeBuffer } from '../../replica/commit/change-buffer.js';

/** The time limit of one comparison. If it is reached, the peer is compared again soon. */
const COMPARISON_TIMEOUT_MS = 30_000;
/**
 * The range of the random delay before an urgent comparison, as fractions of the anti-entropy
 * interval. With a fixed delay, two nodes that found each other busy or started together would
 * collide again.
 */
const MIN_URGENT_DELAY_FRACTION = 0.05;
const MAX_URGENT_DELAY_FRACTION = 0.3;
/**
 * The longest that an operator's repair waits before it retries a busy peer, which is one that is
 * comparing with another node.
 */
const MAX_BUSY_PAUSE_MS = 500;

export interface AntiEntropyOptions
  extends SystemPorts, PickDeps<'sharedWith' | 'timing' | 'busy'> {
  /** Runs this node's comparisons one at a time. */
  readonly exchangeQueue: ExchangeQueue;
  /** The other members. It is a new array whenever the member list changes. */
  readonly peers: () => readonly Peer[];
  /** Whether this node is serving. If not, it neither starts comparisons nor responds to them. */
  readonly serving: () => boolean;
  /** Whether hints are being delivered to that member. If so, comparing with it is postponed. */
  readonly isCatchingUp: (nodeId: string) => boolean;
  /**
   * The replica's buffer of recently changed keys, which feeds watches. A watch can fail over
   * between two replicas only from a point at which they had the same data. So while there are
   * watches, each comparison that leaves no difference is reported to the buffer.
   */
  readonly changes?: ChangeBuffer;
}

/** The last comparison with a peer, for status and metrics. */
export interface PeerComparison {
  readonly nodeId: string;
  /** Undefined if no comparison has ended yet, in which case the other fields are meaningless. */
  readonly endedWallMs: number | undefined;
  readonly durationMs: number;
  readonly end: ComparisonEnd;
  readonly reason: string | undefined;
  /** The number of keys that differed. */
  readonly differing: number;
  /** Bytes sent and received by the comparison. */
  readonly bytes: number;
  /** Partitions known to differ from that peer: not compared yet, or not repaired. */
  readonly partitionsDiffering: number;
}

/** What an operator's repair found with one peer. */
export interface RepairReport {
  readonly nodeId: string;
  /** Undefined if the peer was not connected. */
  readonly result: ExchangeResult | undefined;
}

const NEVER_COMPARED: Omit<PeerComparison, 'nodeId'> = {
  endedWallMs: undefined,
  durationMs: 0,
  end: 'complete',
  reason: undefined,
  differing: 0,
  bytes: 0,
  partitionsDiffering: 0,
};

/**
 * Continuously compares this node with its peers, one at a time, and repairs the differences
 * (push-pull anti-entropy, Demers et al. 1987). The base class `Loop` waits for `pauseMs`, calls
 * `work`, and repeats. Each `work` compares with one peer, in round-robin order. A peer that has
 * just connected, or whose last comparison was declined or timed out, is *urgent*, and is compared
 * sooner.
 */
export class AntiEntropy extends Loop<AntiEntropyOptions> {
  protected readonly name = 'comparing with the other replicas';
  /**
   * Totals since the node started. `rounds` counts complete comparisons, and `bytesRepaired` covers
   * both directions.
   */
  readonly totals = {
    rounds: 0,
    pulled: 0,
    pushed: 0,
    bytesSent: 0,
    bytesReceived: 0,
    bytesRepaired: 0,
  };
  readonly #comparisons = new Map<string, PeerComparison>();
  /**
   * Peers that have just connected, or whose last comparison was declined or timed out. They are
   * compared before the others, in order.
   */
  readonly #urgentPeerIds = new Set<string>();
  /** Whether the last peer was picked from `#urgentPeerIds`. */
  #wasLastPickUrgent = false;
  /** The id of the last peer that was picked in round-robin order. */
  #lastRoundRobinId = '';

  protected pauseMs(): number {
    const { timing, random } = this.options;
    return this.#urgentPeerIds.size > 0
      ? this.#urgentDelayMs()
      : addJitter(timing.antiEntropyMs, random);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { serving, clock } = this.options;
    const peer = serving() ? this.#pickNextPeer() : undefined;
    if (peer === undefined) return;
    const { end } = await this.#compare(
      peer,
      clock.monotonicMs() + COMPARISON_TIMEOUT_MS,
      /* onProgress */ undefined,
      signal,
    );
    // One side was busy with another comparison, or this one ran out of time. Retry soon.
    if (end === 'busy' || end === 'late') this.#urgentPeerIds.add(peer.nodeId);
  }

  get peers(): readonly PeerComparison[] {
    return this.options.peers().map(({ nodeId }) => this.#lastComparisonWith(nodeId));
  }

  /**
   * Schedules an early comparison with a peer that has just connected, since it may have missed
   * writes.
   */
  onConnected(nodeId: string): void {
    this.#urgentPeerIds.add(nodeId);
    this.restartPause();
  }

  /**
   * Compares with every member now, one at a time, at an operator's request. A busy member is
   * retried until the deadline.
   */
  async repair(
    deadlineMs: number,
    onProgress?: (nodeId: string, progress: ExchangeProgress) => void,
    signal?: AbortSignal,
  ): Promise<readonly RepairReport[]> {
    const { peers, sharedWith, timers } = this.options;
    const reports: RepairReport[] = [];
    for (const peer of peers()) {
      const { nodeId } = peer;
      if (countPartitions(sharedWith(nodeId)) === 0) continue;
      let result: ExchangeResult | undefined;
      while (peer.connected && (result === undefined || result.end === 'busy')) {
        if (result !== undefined)
          await sleep(timers, Math.min(this.#urgentDelayMs(), MAX_BUSY_PAUSE_MS));
        const reportProgress = (progress: ExchangeProgress): void => onProgress?.(nodeId, progress);
        result = await this.#compare(peer, deadlineMs, reportProgress, signal);
      }
      reports.push({ nodeId, result });
    }
    return reports;
  }

  #urgentDelayMs(): number {
    const { timing, random } = this.options;
    return (
      timing.antiEntropyMs *
      (MIN_URGENT_DELAY_FRACTION +
        (MAX_URGENT_DELAY_FRACTION - MIN_URGENT_DELAY_FRACTION) * random.fraction())
    );
  }

  #lastComparisonWith(nodeId: string): PeerComparison {
    return this.#comparisons.get(nodeId) ?? { nodeId, ...NEVER_COMPARED };
  }

  /**
   * Returns the next peer to compare with, alternating between urgent peers and round-robin order
   * by id. Without alternation, a peer that is always busy or far behind would starve all the
   * others.
   */
  #pickNextPeer(): Peer | undefined {
    const { peers, sharedWith, isCatchingUp } = this.options;
    const connectedPeers = peers().filter(
      (peer) => peer.connected && countPartitions(sharedWith(peer.nodeId)) > 0,
    );
    for (const nodeId of this.#urgentPeerIds) {
      // Forget urgent peers that have disconnected. `onConnected` adds them again.
      if (connectedPeers.every((peer) => peer.nodeId !== nodeId))
        this.#urgentPeerIds.delete(nodeId);
    }
    const eligible = connectedPeers
      .filter(({ nodeId }) => !isCatchingUp(nodeId))
      .sort((a, b) => (a.nodeId < b.nodeId ? -1 : 1));
    if (!this.#wasLastPickUrgent) {
      for (const nodeId of this.#urgentPeerIds) {
        const peer = eligible.find((one) => one.nodeId === nodeId);
        if (peer === undefined) continue;
        this.#wasLastPickUrgent = true;
        return peer;
      }
    }
    this.#wasLastPickUrgent = false;
    const nextPeer = eligible.find(({ nodeId }) => nodeId > this.#lastRoundRobinId) ?? eligible[0];
    this.#lastRoundRobinId = nextPeer?.nodeId ?? this.#lastRoundRobinId;
    return nextPeer;
  }

  async #compare(
    peer: Peer,
    deadlineMs: number,
    onProgress?: (progress: ExchangeProgress) => void,
    signal?: AbortSignal,
  ): Promise<ExchangeResult> {
    const { options } = this;
    const { exchangeQueue, clock } = options;
    const { nodeId } = peer;
    this.#urgentPeerIds.delete(nodeId);
    const before = this.#lastComparisonWith(nodeId);
    // This is set only while the node serves watches. The epoch identifies the change buffer's
    // current period of uninterrupted recording.
    const epoch = options.changes?.watchedEpoch;
    const startedAtMs = clock.monotonicMs();
    let peerPosition: BufferPosition | undefined;
    const peers = options.peers();
    const result = await exchangeQueue.exchange(peer, options.sharedWith(nodeId), {
      // Truncated digests can hide a difference until a later comparison. Watches rely on this
      // comparison, so `exact` requests full digests. The callback receives the peer's position in
      // its own change buffer, where a watch could resume.
      ...(epoch && {
        exact: true,
        onPeerBufferPosition: (position: BufferPosition) => void (peerPosition = position),
      }),
      deadlineMs,
      // Here, busy means serving client requests, which throttles the comparison.
      busy: options.busy,
      signal,
      onProgress: (progress) => {
        const partitionsDiffering = progress.partitions - progress.done;
        this.#comparisons.set(nodeId, { ...before, partitionsDiffering });
        onProgress?.(progress);
      },
    });
    this.#recordResult(nodeId, before, result);
    const isInSync = result.reason === undefined && result.partitionsLeft === 0;
    // `peers()` returns a different array if the member list changed during the comparison.
    if (epoch !== undefined && isInSync && peers === options.peers())
      await options.changes?.recordComparison(epoch, nodeId, startedAtMs, peerPosition);
    return result;
  }

  #recordResult(nodeId: string, before: PeerComparison, result: ExchangeResult): void {
    const { clock, log } = this.options;
    const { totals } = this;
    const { end, reason, durationMs, bytesSent, bytesReceived, partitionsLeft } = result;
    let differing = 0;
    for (const found of result.differences) {
      differing += found.differing;
      totals.pulled += found.pulled;
      totals.pushed += found.pushed;
    }
    totals.bytesSent += bytesSent;
    totals.bytesReceived += bytesReceived;
    totals.bytesRepaired += result.recordBytes;
    if (end === 'complete') totals.rounds += 1;
    // A comparison that was declined ('busy') or aborted reveals nothing about differences, so keep
    // the previous result.
    if (end === 'busy' || end === 'stopped') {
      this.#comparisons.set(nodeId, before);
      return;
    }
    this.#comparisons.set(nodeId, {
      nodeId,
      endedWallMs: clock.wallMs(),
      durationMs,
      end,
      reason,
      differing,
      bytes: bytesSent + bytesReceived,
      // A comparison that ended early has not seen all partitions, so it cannot lower the count.
      partitionsDiffering:
        end === 'complete' ? partitionsLeft : Math.max(partitionsLeft, before.partitionsDiffering),
    });
    const isNewReason = reason !== undefined && reason !== before.reason;
    if (isNewReason && (end === 'failed' || end === 'complete')) {
      const what = end === 'failed' ? 'failed' : 'skipped some data';
      log.warn(
        { event: 'repair.incomplete', peer: nodeId, reason },
        `comparing with ${nodeId} ${what}: ${reason}`,
      );
    }
    // Log only if something was copied. Differences that are caused by a tombstone GC horizon or a
    // damaged record recur in every comparison, and are logged elsewhere.
    if (result.recordBytes > 0) {
      const fields = { peer: nodeId, differing, recordBytes: result.recordBytes, durationMs, end };
      log.info(
        { event: 'repair.done', ...fields },
        `repaired: ${differing} keys differed from ${nodeId}`,
      );
    }
  }
}
