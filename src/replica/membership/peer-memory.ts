import { toHex } from '../../core/bytes.js';
import { compareIncarnations, INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import type { Incarnations } from '../../io/messages/peer.js';
import type { CommitProgress, NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import { lacksCommit } from '../store/starts.js';

const NO_NODES: Incarnations['known'] = Object.freeze([]);
/** The commit counter to record when only a node's incarnation is known. It precedes all others. */
const NO_COMMIT_SEEN = 0;

/**
 * Remembers each other node's *progress*: its last known incarnation (an id that the node replaces
 * with a later one whenever it loses data), and its commit counter (the number of its last disk
 * write) in that incarnation. A node that comes back with less progress has lost data, which the
 * handshake between nodes detects. Entries only move forward, and are persisted through
 * {@link encode}.
 */
export class PeerMemory {
  /** Called when a later incarnation of a node has been learned. */
  onLaterIncarnation: (nodeId: string) => void = () => {};
  readonly #nodes = new Map<string, CommitProgress>();
  readonly #changedAt = new Map<string, number>();
  /** Incremented each time a later incarnation of any node is learned. */
  version = 0;
  /** The cached result of {@link known}, or undefined if it must be recomputed. */
  #known: Incarnations['known'] | undefined = NO_NODES;
  /** Whether anything has changed since the last {@link encode}. */
  dirty = false;

  /**
   * `self` is this node's id. It is excluded from {@link known}, but tracked by {@link changedAt}.
   */
  constructor(
    private readonly selfId: string,
    encoded?: Uint8Array,
  ) {
    if (encoded === undefined) return;
    const entries = JSON.parse(Buffer.from(encoded).toString()) as [string, string, number][];
    for (const [nodeId, hex, commitCounter] of entries) {
      const incarnation = Uint8Array.from(Buffer.from(hex, 'hex'));
      if (incarnation.length === INCARNATION_BYTES)
        this.#nodes.set(nodeId, { incarnation, commitCounter });
    }
    this.#known = undefined;
  }

  /**
   * Returns the {@link version} at which the node's incarnation last changed, or 0 if it has not
   * changed since this process started. Comparing it with an earlier `version` tells whether the
   * node has lost data since then.
   */
  changedAt(nodeId: string): number {
    return this.#changedAt.get(nodeId) ?? 0;
  }

  of(nodeId: string): CommitProgress | undefined {
    return this.#nodes.get(nodeId);
  }

  /** The incarnations of the other nodes. This is the same array until one of them changes. */
  get known(): Incarnations['known'] {
    this.#known ??= [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.selfId)
      .map(([nodeId, { incarnation }]) => ({ nodeId, incarnation }));
    return this.#known;
  }

  /**
   * Records that the node has reached this commit in this incarnation, unless more is known
   * already.
   */
  learn(nodeId: string, incarnation: Uint8Array, commitCounter: number): void {
    const before = this.#nodes.get(nodeId);
    // Positive for a later incarnation or an unknown node, and 0 for the same incarnation.
    const order = before === undefined ? 1 : compareIncarnations(incarnation, before.incarnation);
    if (order < 0 || (order === 0 && commitCounter <= (before?.commitCounter ?? 0))) return;
    this.dirty = true;
    if (order === 0 && before !== undefined) {
      this.#nodes.set(nodeId, { incarnation: before.incarnation, commitCounter });
      return;
    }
    this.#nodes.set(nodeId, { incarnation: Uint8Array.from(incarnation), commitCounter });
    this.#known = undefined;
    // The first incarnation that is learned of a node is not a change: no response from an earlier
    // one can have been counted here.
    if (before === undefined) return;
    this.#changedAt.set(nodeId, ++this.version);
    this.onLaterIncarnation(nodeId);
  }

  /** Records the incarnations that another node has reported. */
  learnAll(known: Incarnations['known']): void {
    for (const { nodeId, incarnation } of known) {
      if (nodeId !== this.selfId) this.learn(nodeId, incarnation, NO_COMMIT_SEEN);
    }
  }

  /** Serializes all entries for the disk, and clears `dirty`. */
  encode(): Uint8Array {
    this.dirty = false;
    const entries = [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.selfId)
      .map(([nodeId, node]) => [nodeId, toHex(node.incarnation), node.commitCounter]);
    return Buffer.from(JSON.stringify(entries), 'utf8');
  }

  /** Call this if the result of {@link encode} did not reach the disk. */
  markDirty(): void {
    this.dirty = true;
  }
}

/** Returns whether a node is remembered with more progress than it has, and so has lost data. */
export function isAhead(remembered: CommitProgress, actual: CommitProgress): boolean {
  const order = compareIncarnations(remembered.incarnation, actual.incarnation);
  return order > 0 || (order === 0 && remembered.commitCounter > actual.commitCounter);
}

/**
 * Like {@link isAhead}, but also detects lost commits after the node's counter has passed them
 * again. The counter jumps ahead at each start, and `starts` lists these jumps. If it jumped from
 * 700 to 5000, for example, a remembered commit 900 was lost.
 */
export function hasLostCommits(
  remembered: CommitProgress,
  actual: CommitProgress,
  starts: readonly NodeStartRecord[],
): boolean {
  const isSame = compareIncarnations(remembered.incarnation, actual.incarnation) === 0;
  return isAhead(remembered, actual) || (isSame && lacksCommit(starts, remembered.commitCounter));
}
