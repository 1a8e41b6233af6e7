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

/** Maximum length of one comparison. If something is left, the next one follows soon. */
const ROUND_MS = 30_000;
/**
 * Two nodes that were busy or start together would collide again. So each waits for a random
 * fraction of the interval, from SOONEST to SOON.
 */
const SOONEST = 0.05;
const SOON = 0.3;
/** Longest pause of an operator's repair before it asks a busy peer again. */
const BUSY_PAUSE_MS = 500;

export interface AntiEntropyOptions extends SystemPorts, Parts<'sharedWith' | 'tempo' | 'busy'> {
  readonly turns: ExchangeTurns;
  /** The other members. It is a new array whenever the member list changes. */
  readonly peers: () => readonly Peer[];
  /** Whether this node serves. If not, it neither asks nor answers. */
  readonly serving: () => boolean;
  /** Whether hints are being delivered to that member. Comparing waits until they have arrived. */
  readonly isCatchingUp: (nodeId: string) => boolean;
  /** While there are watches, this buffer records each comparison that left no difference. */
  readonly changes?: ChangeBuffer;
}

/** The last comparison with a peer, for status and metrics. */
export interface PeerComparison {
  readonly nodeId: string;
  /** Undefined if no comparison has ended yet. The other fields mean nothing then. */
  readonly endedWallMs: number | undefined;
  readonly durationMs: number;
  readonly end: DialogueEnd;
  readonly reason: string | undefined;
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
 * Compares this node with its peers, one after another and without end, and repairs what differs
 * (push and pull of Demers et al. 1987). Each interval takes the next connected peer. One that has
 * just connected or was busy comes sooner.
 */
export class AntiEntropy extends Loop<AntiEntropyOptions> {
  protected readonly name = 'comparing with the other replicas';
  /** Since the start of the node. `rounds` are complete comparisons; `bytesRepaired` go both ways. */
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
  #wasUrgent = false;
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

  /** The peer has connected. It may have missed writes, so it is compared soon. */
  connected(nodeId: string): void {
    this.#urgent.add(nodeId);
    this.restartPause();
  }

  /** Compares with every member now, in turn. A busy one is asked again until the deadline. */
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
   * The next peer to compare with: an urgent one, or the next by id. The two kinds alternate.
   * Otherwise a peer that is always busy, or that has missed very much, would keep this node from
   * all others.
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
    const epoch = options.changes?.watched;
    const beganMs = clock.monotonicMs();
    let theirs: BufferPosition | undefined;
    const peers = options.peers();
    const result = await turns.exchange(peer, options.sharedWith(nodeId), {
      // Half a digest may hide a difference until a later comparison, and watches rely on this one.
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
    // A peer that was busy has told nothing about differences.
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
    // Nothing is logged if nothing was copied. Differences due to a horizon or a damaged record
    // return each time, and are logged elsewhere.
    if (result.recordBytes > 0) {
      const fields = { peer: nodeId, differing, recordBytes: result.recordBytes, durationMs, end };
      log.info(
        { event: 'repair.done', ...fields },
        `repaired: ${differing} keys differed from ${nodeId}`,
      );
    }
  }
}
