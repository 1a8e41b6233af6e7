// The anti-entropy scheduler. It decides which peer this node compares its data with next, and
// keeps statistics for status and metrics. The comparison and repair itself, called an exchange, is
// in exchange.ts.

import { countPartitions } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { sleep } from '../../io/ports/timers.js';
import type { Parts } from '../node-parts.js';
import type { DialogueEnd } from './dialogue.js';
import type { ExchangeProgress, ExchangeResult } from './exchange.js';
import type { ExchangeTurns } from './exchange-turns.js';
import { Loop, jittered } from '../loop.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';
import type { ChangeBuffer } from '../../replica/commit/change-buffer.js';

/** The time limit of one comparison. If it is reached, the peer is compared again soon. */
const ROUND_MS = 30_000;
/**
 * The range of the random delay before an urgent comparison, as fractions of the anti-entropy
 * interval. With a fixed delay, two nodes that found each other busy or started together would
 * collide again.
 */
const SOONEST = 0.05;
const SOON = 0.3;
/** The longest that an operator's repair waits before it retries a busy peer. */
const BUSY_PAUSE_MS = 500;

export interface AntiEntropyOptions extends SystemPorts, Parts<'sharedWith' | 'tempo' | 'busy'> {
  /** Runs this node's comparisons one at a time. */
  readonly turns: ExchangeTurns;
  /** The other members. It is a new array whenever the member list changes. */
  readonly peers: () => readonly Peer[];
  /** Whether this node is serving. If not, it neither starts comparisons nor responds to them. */
  readonly serving: () => boolean;
  /** Whether hints are being delivered to that member. If so, comparing with it is postponed. */
  readonly isCatchingUp: (nodeId: string) => boolean;
  /**
   * The change buffer that feeds watches. While watched, it records each comparison that left no
   * difference.
   */
  readonly changes?: ChangeBuffer;
}

/** The last comparison with a peer, for status and metrics. */
export interface PeerComparison {
  readonly nodeId: string;
  /** Undefined if no comparison has ended yet, in which case the other fields are meaningless. */
  readonly endedWallMs: number | undefined;
  readonly durationMs: number;
  readonly end: DialogueEnd;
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

const NEVER: Omit<PeerComparison, 'nodeId'> = {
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
 * (push-pull anti-entropy, Demers et al. 1987). Each interval it picks the next connected peer in
 * round-robin order. A peer that has just connected or was busy is compared sooner.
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
  /** Peers that are compared before the others, in order. */
  readonly #urgent = new Set<string>();
  /** Whether the last peer was picked from `#urgent`. */
  #wasUrgent = false;
  /** The id of the last peer that was picked in round-robin order. */
  #after = '';

  protected pauseMs(): number {
    const { tempo, random } = this.options;
    return this.#urgent.size > 0 ? this.#soonMs() : jittered(tempo.antiEntropyMs, random);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { serving, clock } = this.options;
    const peer = serving() ? this.#next() : undefined;
    if (peer === undefined) return;
    const { end } = await this.#compare(peer, clock.monotonicMs() + ROUND_MS, undefined, signal);
    if (end === 'busy' || end === 'late') this.#urgent.add(peer.nodeId);
  }

  get peers(): readonly PeerComparison[] {
    return this.options.peers().map(({ nodeId }) => this.#lastWith(nodeId));
  }

  /**
   * Schedules an early comparison with a peer that has just connected, since it may have missed
   * writes.
   */
  connected(nodeId: string): void {
    this.#urgent.add(nodeId);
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
        if (result !== undefined) await sleep(timers, Math.min(this.#soonMs(), BUSY_PAUSE_MS));
        const tell = (progress: ExchangeProgress): void => onProgress?.(nodeId, progress);
        result = await this.#compare(peer, deadlineMs, tell, signal);
      }
      reports.push({ nodeId, result });
    }
    return reports;
  }

  #soonMs(): number {
    const { tempo, random } = this.options;
    return tempo.antiEntropyMs * (SOONEST + (SOON - SOONEST) * random.fraction());
  }

  #lastWith(nodeId: string): PeerComparison {
    return this.#comparisons.get(nodeId) ?? { nodeId, ...NEVER };
  }

  /**
   * Returns the next peer to compare with, alternating between urgent peers and round-robin order
   * by id. Without alternation, a peer that is always busy or far behind would starve all the
   * others.
   */
  #next(): Peer | undefined {
    const { peers, sharedWith, isCatchingUp } = this.options;
    const connected = peers().filter(
      (peer) => peer.connected && countPartitions(sharedWith(peer.nodeId)) > 0,
    );
    for (const nodeId of this.#urgent) {
      // A peer becomes urgent again when it reconnects.
      if (connected.every((peer) => peer.nodeId !== nodeId)) this.#urgent.delete(nodeId);
    }
    const able = connected
      .filter(({ nodeId }) => !isCatchingUp(nodeId))
      .sort((a, b) => (a.nodeId < b.nodeId ? -1 : 1));
    if (!this.#wasUrgent) {
      for (const nodeId of this.#urgent) {
        const peer = able.find((one) => one.nodeId === nodeId);
        if (peer === undefined) continue;
        this.#wasUrgent = true;
        return peer;
      }
    }
    this.#wasUrgent = false;
    const inTurn = able.find(({ nodeId }) => nodeId > this.#after) ?? able[0];
    this.#after = inTurn?.nodeId ?? this.#after;
    return inTurn;
  }

  async #compare(
    peer: Peer,
    deadlineMs: number,
    onProgress?: (progress: ExchangeProgress) => void,
    signal?: AbortSignal,
  ): Promise<ExchangeResult> {
    const { options } = this;
    const { turns, clock } = options;
    const { nodeId } = peer;
    this.#urgent.delete(nodeId);
    const before = this.#lastWith(nodeId);
    // The epoch is defined only while this node serves watches.
    const epoch = options.changes?.watched;
    const beganMs = clock.monotonicMs();
    let theirs: BufferPosition | undefined;
    const peers = options.peers();
    const result = await turns.exchange(peer, options.sharedWith(nodeId), {
      // Watches rely on this comparison, so it must not use truncated digests, which can hide a
      // difference until a later one.
      ...(epoch && { exact: true, onPosition: (told: BufferPosition) => void (theirs = told) }),
      deadlineMs,
      busy: options.busy,
      signal,
      onProgress: (progress) => {
        const partitionsDiffering = progress.partitions - progress.done;
        this.#comparisons.set(nodeId, { ...before, partitionsDiffering });
        onProgress?.(progress);
      },
    });
    this.#note(nodeId, before, result);
    const counts = result.reason === undefined && result.partitionsLeft === 0;
    if (epoch !== undefined && counts && peers === options.peers())
      await options.changes?.compared(epoch, nodeId, beganMs, theirs);
    return result;
  }

  #note(nodeId: string, before: PeerComparison, result: ExchangeResult): void {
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
    // A busy or stopped comparison reveals nothing about differences, so keep the previous result.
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
      partitionsDiffering:
        end === 'complete' ? partitionsLeft : Math.max(partitionsLeft, before.partitionsDiffering),
    });
    const isNews = reason !== undefined && reason !== before.reason;
    if (isNews && (end === 'failed' || end === 'complete')) {
      const what = end === 'failed' ? 'failed' : 'skipped a part';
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
